// The single workloads of large.py.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

var (
	only    = flag.String("only", "", "run one workload: fill, get, put or list")
	seconds = flag.Float64("seconds", 5, "duration of get and put")
)

// onRandomKeys sends requests over 100 connections, 10 at a time on each, and prints their rate.
func onRandomKeys(url string, request func(*etcd.Client, string)) {
	clients := make([]*etcd.Client, 100)
	for n := range clients {
		clients[n] = connect([]string{url})
		must(clients[n].Get(ctx, "x"))
	}
	var count atomic.Int64
	var done sync.WaitGroup
	began := time.Now()
	for n := range 10 * len(clients) {
		done.Add(1)
		go func() {
			defer done.Done()
			for time.Since(began).Seconds() < *seconds {
				request(clients[n/10], keyOf(rand.IntN(*keys)))
				count.Add(1)
			}
		}()
	}
	done.Wait()
	must(0, json.NewEncoder(os.Stdout).Encode(map[string]float64{"rate": float64(count.Load()) / time.Since(began).Seconds()}))
}

// listAll reads every key at one revision. A range of its own for each namespace keeps responses below gRPC's 2 GiB.
func listAll(client *etcd.Client) {
	revision, found := must(client.Get(ctx, "x")).Header.Revision, 0
	for namespace := range namespaces {
		key := fmt.Sprintf("%sns-%03d/", prefix, namespace)
		found += len(must(client.Get(ctx, key, etcd.WithPrefix(), etcd.WithRev(revision))).Kvs)
	}
	if found != *keys {
		log.Fatalf("the list has %d of %d keys", found, *keys)
	}
}

func runOnly(url string, small, heavy *etcd.Client) {
	value := strings.Repeat("v", *valueBytes)
	switch *only {
	case "fill":
		measure(small, "fill", func() { fill(heavy, *keys) })
	case "list":
		measure(small, "list", func() { listAll(heavy) })
	case "put":
		onRandomKeys(url, func(client *etcd.Client, key string) { must(client.Put(ctx, key, value)) })
	case "get":
		onRandomKeys(url, func(client *etcd.Client, key string) {
			if kvs := must(client.Get(ctx, key)).Kvs; len(kvs) != 1 || len(kvs[0].Value) != *valueBytes {
				log.Fatalf("%s is missing or has another size", key)
			}
		})
	default:
		log.Fatalf("unknown workload %q", *only)
	}
}
