package quorate;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.ClientBuilder;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import java.io.File;
import java.util.Scanner;

/** Runs the recipes of jetcd. interop/clients/responses/trial.py describes the protocol. */
public class Recipes {
    public static void main(String[] arguments) throws Exception {
        ClientBuilder builder = Client.builder().endpoints(System.getenv("URL"));
        String password = System.getenv("PASSWORD");
        if (password != null) {
            builder.user(bytes("app")).password(bytes(password));
        }
        String folder = System.getenv("CERTIFICATES");
        if (folder != null) {
            builder.authority("127.0.0.1").sslContext(tls -> tls
                .trustManager(new File(folder, "ca.crt"))
                .keyManager(new File(folder, "tls.crt"), new File(folder, "tls.key")));
        }
        Client client = builder.build();
        long lease = client.getLeaseClient().grant(600).get().getID();
        for (Scanner lines = new Scanner(System.in); lines.hasNext();) {
            start(client, lease, lines.next());
        }
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    static void report(String recipe, Object error) {
        System.out.println(recipe + (error == null ? " done" : " error " + error));
    }

    static void start(Client client, long lease, String recipe) throws Exception {
        ByteSequence name = bytes("/locks/java-" + recipe);
        switch (recipe) {
            case "mutex" -> client.getLockClient().lock(name, lease)
                .whenComplete((held, error) -> report(recipe, error));
            case "election" -> client.getElectionClient().campaign(name, lease, bytes("candidate"))
                .whenComplete((held, error) -> report(recipe, error));
            case "observer" -> client.getElectionClient().observe(name, new Observer());
            // jetcd also reports the errors after which it watches again.
            case "watch" -> client.getWatchClient().watch(
                name.concat(bytes("/key")),
                WatchOption.builder().withRevision(1).build(),
                Watch.listener(events -> report(recipe, null), error -> report(recipe, error)));
            case "session" -> client.getLeaseClient().keepAlive(
                client.getLeaseClient().grant(15).get().getID(),
                Observers.<LeaseKeepAliveResponse>builder()
                    .onNext(renewal -> System.out.println("session renewed"))
                    .onError(error -> report(recipe, error))
                    .build());
            default -> throw new IllegalArgumentException(recipe);
        }
    }

    static class Observer implements Election.Listener {
        public void onNext(LeaderResponse leader) {
            if (leader.getKv().getValue().equals(bytes("next"))) {
                report("observer", null);
            }
        }

        public void onError(Throwable error) {
            report("observer", error);
        }

        public void onCompleted() {
            report("observer", "closed");
        }
    }
}
