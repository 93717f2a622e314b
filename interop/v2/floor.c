// The least that any server has to do for `cargo xtask perf-waits`: read the requests, sync the writes that have arrived
// together, and send the responses. It has no store, no raft and no HTTP parser, and is good for nothing but that comparison
// (docs/performance.md).
//
//   cc -O2 -o /tmp/floor interop/v2/floor.c
//
// With DELAY_US in its environment, it sleeps that long before it looks for requests, which makes batches larger.

#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#define HEAD "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nx-etcd-index: 1\r\n"

enum { KEYS_MAX = 100000, BATCH_MAX = 1024, ENTRY_BYTES = 128, LOG_BYTES = 64 << 20 };

struct change {
    int client, key, value;
};

// The client that waits for each key, or 0.
static int waiting[KEYS_MAX + 1];

static int checked(int result, const char *what) {
    if (result < 0) err(1, "%s", what);
    return result;
}

static const char *flag(char **arguments, const char *name) {
    for (; arguments[0] && arguments[1]; arguments++)
        if (strcmp(arguments[0], name) == 0) return arguments[1];
    errx(2, "%s is missing", name);
}

static void watch(int epoll, int socket, unsigned mode) {
    struct epoll_event event = {.events = EPOLLIN | mode, .data.fd = socket};
    checked(epoll_ctl(epoll, EPOLL_CTL_ADD, socket, &event), "epoll_ctl");
}

static int listen_at(const char *url) {
    int on = 1, listener = checked(socket(AF_INET, SOCK_STREAM, 0), "socket");
    struct sockaddr_in address = {
        .sin_family = AF_INET,
        .sin_port = htons(atoi(strrchr(url, ':') + 1)),
        .sin_addr.s_addr = htonl(INADDR_LOOPBACK),
    };
    // Accepted sockets inherit it.
    checked(setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on), "setsockopt");
    checked(bind(listener, (struct sockaddr *)&address, sizeof address), "bind");
    checked(listen(listener, SOMAXCONN), "listen");
    return listener;
}

static int open_log(const char *directory) {
    checked(mkdir(directory, 0700), directory);
    checked(chdir(directory), directory);
    int log = checked(open("log", O_CREAT | O_WRONLY, 0600), "open");
    checked(fallocate(log, 0, 0, LOG_BYTES), "fallocate");
    checked(fsync(log), "fsync");
    return log;
}

// Reads a request, which has to arrive in one piece. Returns whether it is a change.
static int receive(int client, struct change *change) {
    char request[4096];
    ssize_t length = recv(client, request, sizeof request - 1, 0);
    if (length == 0) close(client);
    if (length <= 0) return 0;
    request[length] = '\0';
    char *name = strstr(request, "/waits/"), *value = strstr(request, "value="), *end;
    if (!name) return 0;
    name += strlen("/waits/");
    unsigned long key = strtoul(name, &end, 10);
    if (end == name || key > KEYS_MAX) key = KEYS_MAX;
    if (value) {
        *change = (struct change){client, key, atoi(value + strlen("value="))};
        return 1;
    }
    // Clients take the head of the response as the sign that their wait has begun.
    static const char head[] = HEAD "transfer-encoding: chunked\r\n\r\n";
    send(client, head, sizeof head - 1, MSG_NOSIGNAL);
    waiting[key] = client;
    return 0;
}

static void answer(struct change change, int index) {
    char event[256], out[512];
    int length = sprintf(event, "{\"node\":{\"value\":\"%d\",\"modifiedIndex\":%d}}\n", change.value, index);
    send(change.client, out, sprintf(out, HEAD "content-length: %d\r\n\r\n%s", length, event), MSG_NOSIGNAL);
    if (!waiting[change.key]) return;
    send(waiting[change.key], out, sprintf(out, "%x\r\n%s\r\n0\r\n\r\n", length, event), MSG_NOSIGNAL);
    waiting[change.key] = 0;
}

int main(int count, char **arguments) {
    (void)count;
    int delay = getenv("DELAY_US") ? atoi(getenv("DELAY_US")) : 0;
    int log = open_log(flag(arguments, "--data-dir"));
    int listener = listen_at(flag(arguments, "--listen-client-urls"));
    int epoll = checked(epoll_create1(0), "epoll_create1");
    watch(epoll, listener, 0);
    static char entries[BATCH_MAX * ENTRY_BYTES];
    struct epoll_event ready[BATCH_MAX];
    struct change changes[BATCH_MAX];
    for (int index = 0;;) {
        // Not while the clients connect, which they do one after the other after the first change.
        if (delay > 0 && index > 1) usleep(delay);
        int sockets = epoll_wait(epoll, ready, BATCH_MAX, -1), batch = 0;
        for (int place = 0; place < sockets; place++) {
            int socket = ready[place].data.fd;
            if (socket == listener)
                watch(epoll, checked(accept4(listener, NULL, NULL, SOCK_NONBLOCK), "accept"), EPOLLET);
            else
                batch += receive(socket, &changes[batch]);
        }
        if (batch == 0) continue;
        checked(write(log, entries, batch * ENTRY_BYTES), "write");
        checked(fdatasync(log), "fdatasync");
        for (int place = 0; place < batch; place++) answer(changes[place], ++index);
    }
}
