// The twin runs' application for etcd's Go client. ../applications.py describes its settings and its output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	interval = 750 * time.Millisecond
	timeout  = 5 * time.Second
	ttl      = 15
)

func main() {
	config := clientv3.Config{
		Endpoints:   strings.Split(os.Getenv("ENDPOINTS"), ","),
		DialTimeout: timeout,
		Username:    os.Getenv("LOGIN"),
		Password:    os.Getenv("LOGIN"),
	}
	if os.Getenv("MODE") == "discovery" {
		config.AutoSyncInterval = 2 * time.Second
	}
	client, err := clientv3.New(config)
	if err != nil {
		log.Fatal(err)
	}
	key := os.Getenv("KEY")
	go holdLease(client)
	go watch(client, key)
	for ; ; time.Sleep(interval) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		if _, err = client.Put(ctx, key, ""); err == nil {
			_, err = client.Get(ctx, key)
		}
		cancel()
		if err != nil {
			fmt.Println("error", err)
		} else {
			fmt.Println("ok")
		}
	}
}

func holdLease(client *clientv3.Client) {
	for ; ; time.Sleep(interval) {
		lease, err := client.Grant(context.Background(), ttl)
		if err != nil {
			continue
		}
		renewals, err := client.KeepAlive(context.Background(), lease.ID)
		if err != nil {
			log.Fatal(err)
		}
		for range renewals {
			fmt.Println("renewed")
		}
		fmt.Println("lost the keep-alive channel has closed")
	}
}

func watch(client *clientv3.Client, key string) {
	for ; ; time.Sleep(interval) {
		var err error
		for response := range client.Watch(clientv3.WithRequireLeader(context.Background()), key) {
			if err = response.Err(); len(response.Events) > 0 {
				fmt.Println("seen")
			}
		}
		fmt.Println("ended", err)
	}
}
