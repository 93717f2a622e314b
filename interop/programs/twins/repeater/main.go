// The twin runs' application that repeats its writes. It writes numbered values, contends for a lock, and reports what was
// applied twice. ../applications.py describes its settings and its output.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// With round robin, some writers are then at each member when a fault begins.
	writers = 4
	pause   = 250 * time.Millisecond
	// Longer than any fault, so that no lock ends with its lease.
	sessionTTL = 120
)

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Getenv("ENDPOINTS"), ",")})
	if err != nil {
		log.Fatal(err)
	}
	// An earlier process may have left a lock and late writes behind.
	key := fmt.Sprintf("%s/%d", os.Getenv("KEY"), time.Now().UnixNano())
	var last, holders atomic.Int64
	for range 2 {
		go contend(client, key+"/lock", &holders)
	}
	events := client.Watch(context.Background(), key)
	for range writers {
		go write(client, key, &last)
	}
	applied := map[string]bool{}
	for response := range events {
		for _, event := range response.Events {
			if applied[string(event.Kv.Value)] {
				fmt.Println("repeated a put was applied twice")
			}
			applied[string(event.Kv.Value)] = true
			fmt.Println("seen")
		}
	}
	log.Fatal("the watch has ended")
}

func write(client *clientv3.Client, key string, last *atomic.Int64) {
	for ; ; time.Sleep(pause) {
		value := fmt.Sprint(last.Add(1))
		err := repeat(func(ctx context.Context) error {
			_, err := client.Put(ctx, key, value)
			return err
		})
		if err != nil {
			fmt.Println("error", err)
		} else {
			fmt.Println("ok")
		}
	}
}

func contend(client *clientv3.Client, name string, holders *atomic.Int64) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(sessionTTL))
	for ; err != nil; time.Sleep(pause) {
		session, err = concurrency.NewSession(client, concurrency.WithTTL(sessionTTL))
	}
	for ; ; time.Sleep(pause / 10) {
		mutex := concurrency.NewMutex(session, name)
		if repeat(mutex.Lock) != nil {
			continue
		}
		if holders.Add(1) > 1 {
			fmt.Println("repeated the lock has two holders")
		}
		time.Sleep(pause)
		holders.Add(-1)
		// After any other error, the next Lock finds the key in place.
		_ = repeat(mutex.Unlock)
	}
}

// repeat calls again after Unavailable, which also stands for a closed connection. The gRPC library
// repeats a call after REFUSED_STREAM by itself. There is no deadline, as in Node's etcd3.
func repeat(call func(context.Context) error) error {
	for ; ; time.Sleep(pause / 10) {
		err := call(context.Background())
		code := status.Code(err)
		if known := (rpctypes.EtcdError{}); errors.As(err, &known) {
			code = known.Code()
		}
		if code != codes.Unavailable {
			return err
		}
	}
}
