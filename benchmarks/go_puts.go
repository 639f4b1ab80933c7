// Prints the puts per second of 64 clients of etcd's official Go client, with values of 256 bytes.
// The arguments are the endpoints. Run it in a module that requires go.etcd.io/etcd/client/v3.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const clients, connections, keys = 64, 8, 10000
const warmUp, measured = time.Second, 3 * time.Second

func put(client *clientv3.Client, first int, done *atomic.Int64) {
	value := make([]byte, 256)
	for number := first; ; number += clients {
		rand.Read(value)
		key := fmt.Sprintf("bench/%08d", number%keys)
		if _, err := client.Put(context.Background(), key, string(value)); err != nil {
			log.Fatal(err)
		}
		done.Add(1)
	}
}

func main() {
	endpoints := os.Args[1:]
	if len(endpoints) == 0 {
		log.Fatal("usage: go_puts HOST:PORT...")
	}
	var done atomic.Int64
	for connection := 0; connection < connections; connection++ {
		client, err := clientv3.NewFromURL(endpoints[connection%len(endpoints)])
		if err != nil {
			log.Fatal(err)
		}
		for first := connection; first < clients; first += connections {
			go put(client, first, &done)
		}
	}
	time.Sleep(warmUp)
	before, begun := done.Load(), time.Now()
	time.Sleep(measured)
	if done.Load() == before {
		log.Fatal("no put was answered")
	}
	fmt.Printf("%.0f\n", float64(done.Load()-before)/time.Since(begun).Seconds())
}
