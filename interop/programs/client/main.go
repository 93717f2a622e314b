// Command client uses what programs commonly use of etcd's Go client, with the API that all its releases have.
//
// Its arguments are the endpoints. It prints a line once it works, and goes on until its input ends.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:], DialTimeout: 10 * time.Second})
	must(err)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	prefix := fmt.Sprintf("/%d/", os.Getpid())
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	must(err)
	lock := concurrency.NewMutex(session, prefix+"lock")
	must(lock.Lock(ctx))
	burst(ctx, client, prefix+"large")
	events := client.Watch(ctx, prefix+"keys/", clientv3.WithPrefix(), clientv3.WithRev(lock.Header().Revision))
	fmt.Println("working")

	written := writeUntilInputEnds(ctx, client, prefix+"keys/")
	for seen := 0; seen < written; {
		response, isOpen := <-events
		must(response.Err())
		if !isOpen {
			log.Fatalf("the watch has ended after %d of %d events", seen, written)
		}
		for _, event := range response.Events {
			if string(event.Kv.Key) != fmt.Sprint(prefix, "keys/", seen) {
				log.Fatalf("event %d is about %s", seen, event.Kv.Key)
			}
			seen++
		}
	}
	owned, err := client.Txn(ctx).If(lock.IsOwner()).Commit()
	must(err)
	if !owned.Succeeded {
		log.Fatal("the lock was lost")
	}
	fmt.Println(written, "writes")
}

// burst sends more than a stream's first window on many streams, which this library does in turns.
func burst(ctx context.Context, client *clientv3.Client, key string) {
	const count = 20
	value, results := strings.Repeat("v", 200_000), make(chan error)
	for i := 0; i < count; i++ {
		go func() {
			_, err := client.Put(ctx, key, value)
			results <- err
		}()
	}
	for i := 0; i < count; i++ {
		must(<-results)
	}
}

// writeUntilInputEnds creates numbered keys, each exactly once, and returns their count.
func writeUntilInputEnds(ctx context.Context, client *clientv3.Client, prefix string) int {
	ended := make(chan error, 1)
	go func() {
		_, err := io.Copy(io.Discard, os.Stdin)
		ended <- err
	}()
	for written := 0; ; time.Sleep(50 * time.Millisecond) {
		must(ctx.Err())
		key := fmt.Sprint(prefix, written)
		attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
		_, err := client.Txn(attempt).If(clientv3.Compare(clientv3.Version(key), "=", 0)).Then(clientv3.OpPut(key, "")).Commit()
		cancel()
		if err != nil {
			continue
		}
		written++
		if len(ended) > 0 {
			return written
		}
	}
}
