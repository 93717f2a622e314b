// Writes through one client of all endpoints in its arguments, and prints the time of each put that fails.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	interval = 20 * time.Millisecond
	timeout  = time.Second
)

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:], Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	for range time.Tick(interval) {
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			defer cancel()
			if _, err := client.Put(ctx, "failover", "value"); err != nil {
				fmt.Println(time.Now().UnixMilli())
			}
		}()
	}
}
