package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

// A storm prepares itself, and returns the part that is measured.
var storms = map[string]func() func(){
	"reconnect":   reconnect,
	"large":       largeValues,
	"delete":      massDelete,
	"comparisons": comparisons,
	"writers":     smallWriters,
	"watchers":    watchers,
	"expiry":      massExpiry,
	"distance":    manyLeases,
}

// The storm's own operations.
var succeeded, failed atomic.Int64

func runStorm(prepare func() func()) {
	work := prepare()
	readyAndWait()
	began := time.Now()
	work()
	took := time.Since(began).Seconds()
	time.Sleep(time.Second) // servers finish some of the work after they respond
	report(map[string]float64{"seconds": took, "succeeded": float64(succeeded.Load()), "storm_failed": float64(failed.Load())})
}

func scaled(count int) int {
	return max(1, int(float64(count)**scale))
}

func count[T any](_ T, err error) {
	if err == nil {
		succeeded.Add(1)
	} else {
		failed.Add(1)
		time.Sleep(100 * time.Millisecond)
	}
}

func connectAll(number int) []*etcd.Client {
	clients := make([]*etcd.Client, number)
	for n := range clients {
		clients[n] = connect(n)
		must(clients[n].Get(ctx, "x"))
	}
	return clients
}

// repeatedly runs workers until the storm's time is over.
func repeatedly(workers int, request func(context.Context, int)) {
	began := time.Now()
	concurrently(workers, func(n int) {
		for time.Since(began).Seconds() < *seconds {
			limited, cancel := context.WithTimeout(ctx, 30*time.Second)
			request(limited, n)
			cancel()
		}
	})
}

func fill(keys int) *etcd.Client {
	client := connect(0)
	concurrently(8, func(writer int) {
		for first := writer * 100; first < keys; first += 800 {
			var puts []etcd.Op
			for n := first; n < min(first+100, keys); n++ {
				puts = append(puts, etcd.OpPut(fmt.Sprintf("many/%08d", n), "0123456789abcdef0123456789abcdef"))
			}
			patiently(func() (*etcd.TxnResponse, error) { return client.Txn(ctx).Then(puts...).Commit() })
		}
	})
	return client
}

func reconnect() func() {
	return func() {
		concurrently(scaled(1500), func(n int) {
			limited, cancel := context.WithTimeout(ctx, 60*time.Second)
			defer cancel()
			count(connect(n).Get(limited, "x"))
		})
	}
}

func largeValues() func() {
	clients, bytes := connectAll(scaled(120)), make([]byte, 1<<20)
	must(rand.Read(bytes))
	value := string(bytes)
	return func() {
		repeatedly(len(clients), func(limited context.Context, n int) {
			count(clients[n].Put(limited, fmt.Sprintf("large/%d", n), value))
		})
	}
}

func massDelete() func() {
	client := fill(scaled(400_000))
	return func() { count(client.Delete(ctx, "many/", etcd.WithPrefix())) }
}

func comparisons() func() {
	fill(int(100_000 * min(1, *scale)))
	clients := connectAll(scaled(30))
	guard := etcd.Compare(etcd.ModRevision("many/"), "<", 1<<40).WithPrefix()
	return func() {
		repeatedly(len(clients), func(limited context.Context, n int) {
			count(clients[n].Txn(limited).If(guard).Then(etcd.OpPut(fmt.Sprintf("guarded/%d", n), "v")).Commit())
		})
	}
}

func smallWriters() func() {
	clients, value := connectAll(scaled(120)), string(make([]byte, 256))
	return func() {
		repeatedly(100*len(clients), func(limited context.Context, n int) {
			count(clients[n/100].Put(limited, fmt.Sprintf("small/%d", n), value))
		})
	}
}

// watchers counts events. One writer changes a key of the prefix ten times per second.
func watchers() func() {
	clients := connectAll(scaled(90))
	concurrently(len(clients), func(n int) {
		for range 100 {
			events := clients[n].Watch(ctx, "busy/", etcd.WithPrefix(), etcd.WithCreatedNotify())
			<-events
			go func() {
				for response := range events {
					succeeded.Add(int64(len(response.Events)))
				}
				failed.Add(1)
			}()
		}
	})
	writer := connect(0)
	return func() {
		ticker := time.NewTicker(100 * time.Millisecond)
		repeatedly(1, func(limited context.Context, _ int) {
			<-ticker.C
			count(writer.Put(limited, "busy/key", "value"))
		})
	}
}

// leasedKeys grants the leases, each with one key.
func leasedKeys(clients []*etcd.Client, leases int, ttl func() int64, granted func(*etcd.Client, etcd.LeaseID)) {
	const workers = 300
	concurrently(workers, func(worker int) {
		client := clients[worker%len(clients)]
		for n := worker; n < leases; n += workers {
			lease := patiently(func() (*etcd.LeaseGrantResponse, error) { return client.Grant(ctx, ttl()) }).ID
			granted(client, lease)
			if _, err := client.Put(ctx, fmt.Sprintf("leased/%d", n), "", etcd.WithLease(lease)); err != nil {
				failed.Add(1)
			}
		}
	})
}

func leasedCount(client *etcd.Client) int64 {
	return patiently(func() (*etcd.GetResponse, error) {
		return client.Get(ctx, "leased/", etcd.WithPrefix(), etcd.WithCountOnly())
	}).Count
}

// massExpiry chooses each TTL so that all leases end in the same second.
func massExpiry() func() {
	clients, leases := connectAll(3), scaled(20_000)
	end := time.Now().Add(5*time.Second + time.Duration(leases)*700*time.Microsecond)
	ttl := func() int64 { return max(2, int64(time.Until(end).Seconds())) }
	leasedKeys(clients, leases, ttl, func(*etcd.Client, etcd.LeaseID) {})
	time.Sleep(time.Until(end) - 2*time.Second)
	return func() {
		for leasedCount(clients[0]) > 0 {
			time.Sleep(200 * time.Millisecond)
		}
		succeeded.Store(int64(leases))
	}
}

// manyLeases keeps leases of 10 s alive on one stream per member, and counts those that survive.
func manyLeases() func() {
	clients, leases := connectAll(3), scaled(50_000)
	leasedKeys(clients, leases, func() int64 { return 10 }, func(client *etcd.Client, lease etcd.LeaseID) {
		must(client.KeepAlive(ctx, lease))
	})
	return func() {
		time.Sleep(time.Duration(3 * *seconds * float64(time.Second)))
		succeeded.Store(leasedCount(clients[0]))
		failed.Store(int64(leases) - succeeded.Load())
	}
}
