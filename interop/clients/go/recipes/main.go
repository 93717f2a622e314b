// Runs the recipes of etcd's Go client. ../../responses/trial.py describes the protocol.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	recipes "go.etcd.io/etcd/client/v3/experimental/recipes"
	"go.uber.org/zap"
)

func main() {
	spec := clientv3.ConfigSpec{Endpoints: []string{os.Getenv("URL")}}
	if password := os.Getenv("PASSWORD"); password != "" {
		spec.Auth = &clientv3.AuthConfig{Username: "app", Password: password}
	}
	if folder := os.Getenv("CERTIFICATES"); folder != "" {
		spec.Secure = &clientv3.SecureConfig{
			Cert: folder + "/tls.crt", Key: folder + "/tls.key", Cacert: folder + "/ca.crt",
		}
	}
	config := must(clientv3.NewClientConfig(&spec, zap.NewNop()))
	config.Logger = zap.NewNop()
	client := must(clientv3.New(*config))
	session := must(concurrency.NewSession(client, concurrency.WithTTL(60)))
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		go report(session, lines.Text())
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func report(session *concurrency.Session, recipe string) {
	defer func() {
		if cause := recover(); cause != nil {
			fmt.Println(recipe, "panic", cause)
		}
	}()
	if err := run(session, recipe); err != nil {
		fmt.Println(recipe, "error", err)
	} else {
		fmt.Println(recipe, "done")
	}
}

func run(session *concurrency.Session, recipe string) error {
	ctx := context.Background()
	client := session.Client()
	name := "/locks/go-" + recipe
	switch recipe {
	case "mutex":
		return concurrency.NewMutex(session, name).Lock(ctx)
	case "election":
		return concurrency.NewElection(session, name).Campaign(ctx, "candidate")
	case "barrier":
		return recipes.NewBarrier(client, name).Wait()
	case "queue":
		_, err := recipes.NewQueue(client, name).Dequeue()
		return err
	case "observer":
		for leader := range concurrency.NewElection(session, name).Observe(ctx) {
			if string(leader.Kvs[0].Value) == "next" {
				return nil
			}
		}
		return errors.New("closed")
	case "watch", "permitted":
		// The second name has its own key, so that a test can revoke the permission for only one.
		response := <-client.Watch(ctx, name+"/key", clientv3.WithRev(1))
		return response.Err()
	case "session":
		lease := must(client.Grant(ctx, 15))
		for range must(client.KeepAlive(ctx, lease.ID)) {
			fmt.Println("session renewed")
		}
		return errors.New("lost")
	}
	panic("unknown recipe")
}
