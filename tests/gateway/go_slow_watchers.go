// Slow watchers on grpc-go. Takes HOST:PORT, the number of watchers and the number of events that each
// expects on the key "slow"; prints how many each received in order. It reads the gRPC stream itself,
// because clientv3's Watch buffers without limit and so never closes a flow-control window.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func watch(ctx context.Context, client *clientv3.Client, events int64) int64 {
	stream := must(pb.NewWatchClient(client.ActiveConnection()).Watch(ctx))
	create := &pb.WatchCreateRequest{Key: []byte("slow"), StartRevision: 1}
	must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	received := int64(0)
	for received < events {
		for _, event := range must(stream.Recv()).Events {
			if event.Kv.Version != received+1 {
				return received
			}
			received++
		}
		time.Sleep(100 * time.Millisecond)
	}
	return received
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	watchers, events := must(strconv.Atoi(os.Args[2])), must(strconv.ParseInt(os.Args[3], 10, 64))
	results := make(chan int64)
	var client *clientv3.Client
	for number := range watchers {
		if number%2 == 0 { // two watchers share each connection
			client = must(clientv3.New(clientv3.Config{Endpoints: []string{os.Args[1]}}))
		}
		go func(client *clientv3.Client) { results <- watch(ctx, client, events) }(client)
	}
	for range watchers {
		fmt.Println(<-results)
	}
}
