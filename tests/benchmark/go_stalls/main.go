// Runs one heavy operation after another while a second client sends 400 small requests per second.
// Prints one line of JSON per operation; stalls.py reads them.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	prefix     = "/registry/pods/"
	interval   = 2500 * time.Microsecond
	writers    = 8
	namespaces = 200
)

var (
	endpoints  = flag.String("endpoints", "", "client URLs, separated by commas; maintenance calls go to the first")
	keys       = flag.Int("keys", 100000, "number of keys")
	valueBytes = flag.Int("value-bytes", 2048, "size of each value")
	pid        = flag.Int("pid", 0, "process whose memory is measured")
	ctx        = context.Background()
)

type result struct {
	Name       string  `json:"name"`
	WaitMs     float64 `json:"wait_ms"`
	Seconds    float64 `json:"seconds"`
	Failed     int     `json:"failed"`
	Elections  uint64  `json:"elections"`
	ExtraBytes int64   `json:"extra_bytes"`
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect(urls []string) *etcd.Client {
	return must(etcd.New(etcd.Config{Endpoints: urls, Logger: zap.NewNop(), MaxCallRecvMsgSize: 1<<31 - 1}))
}

func keyOf(n int) string {
	return fmt.Sprintf("%sns-%03d/pod-%07d", prefix, n%namespaces, n)
}

// fill writes the first count keys, in transactions of about 100 KB.
func fill(client *etcd.Client, count int, options ...etcd.OpOption) {
	value := make([]byte, *valueBytes)
	must(rand.Read(value))
	each := max(1, min(100, 100*1024 / *valueBytes))
	var done sync.WaitGroup
	for writer := range writers {
		done.Add(1)
		go func() {
			defer done.Done()
			for first := writer * each; first < count; first += writers * each {
				var puts []etcd.Op
				for n := first; n < min(first+each, count); n++ {
					puts = append(puts, etcd.OpPut(keyOf(n), string(value), options...))
				}
				must(client.Txn(ctx).Then(puts...).Commit())
			}
		}()
	}
	done.Wait()
}

// probe alternates reads and guarded writes until stop is closed. It does not wait for responses between them.
func probe(client *etcd.Client, stop <-chan struct{}, into *result) {
	var lock sync.Mutex
	var sent sync.WaitGroup
	defer sent.Wait()
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for n := 0; ; n++ {
		select {
		case <-stop:
			return
		case <-ticker.C:
		}
		sent.Add(1)
		go func() {
			defer sent.Done()
			began := time.Now()
			err := smallRequest(client, n)
			lock.Lock()
			defer lock.Unlock()
			into.WaitMs = max(into.WaitMs, time.Since(began).Seconds()*1000)
			if err != nil {
				into.Failed++
			}
		}()
	}
}

func smallRequest(client *etcd.Client, n int) (err error) {
	limited, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	key := fmt.Sprintf("/registry/leases/node-%d", n/2%500)
	if n%2 == 0 {
		_, err = client.Get(limited, key)
	} else {
		guard := etcd.Compare(etcd.ModRevision(key), ">", -1)
		_, err = client.Txn(limited).If(guard).Then(etcd.OpPut(key, strings.Repeat("x", 400))).Commit()
	}
	return err
}

// memory returns a field of /proc/PID/status in bytes.
func memory(field string) (size int64) {
	_, rest, _ := strings.Cut(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/status", *pid)))), field+":")
	must(fmt.Sscan(rest, &size))
	return size * 1024
}

func measure(small *etcd.Client, name string, work func()) {
	found := result{Name: name}
	term := must(small.Get(ctx, "x")).Header.RaftTerm
	// Resets VmHWM, the peak of resident memory: see proc_pid_clear_refs(5).
	must(0, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", *pid), []byte("5"), 0))
	resident := memory("VmRSS")
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		probe(small, stop, &found)
		close(stopped)
	}()
	time.Sleep(100 * time.Millisecond)
	began := time.Now()
	work()
	found.Seconds = time.Since(began).Seconds()
	time.Sleep(time.Second) // servers finish some of the work after they respond
	close(stop)
	<-stopped
	found.Elections = must(small.Get(ctx, "x")).Header.RaftTerm - term
	found.ExtraBytes = memory("VmHWM") - resident
	must(0, json.NewEncoder(os.Stdout).Encode(found))
}

// listInPages stops after 100 pages: etcd counts all remaining keys for each, so a whole list takes quadratic time.
func listInPages(client *etcd.Client) {
	from, revision := prefix, int64(0)
	for range 100 {
		end := etcd.WithRange(etcd.GetPrefixRangeEnd(prefix))
		page := must(client.Get(ctx, from, end, etcd.WithLimit(500), etcd.WithRev(revision)))
		if !page.More {
			return
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}

func catchUp(client *etcd.Client, revision int64, events int) {
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	for response := range client.Watch(watching, prefix, etcd.WithPrefix(), etcd.WithRev(revision), etcd.WithPrevKV()) {
		if events -= len(must(response, response.Err()).Events); events <= 0 {
			return
		}
	}
}

func main() {
	flag.Parse()
	urls := strings.Split(*endpoints, ",")
	small, heavy := connect(urls), connect(urls[:1])
	revision := func() int64 { return must(heavy.Get(ctx, "x")).Header.Revision }

	if *only != "" {
		runOnly(urls[0], small, heavy)
		return
	}
	fill(heavy, *keys)
	measure(small, "idle", func() { time.Sleep(time.Second) })
	measure(small, "list 100 pages of 500 keys", func() { listInPages(heavy) })
	measure(small, "list", func() { must(heavy.Get(ctx, prefix, etcd.WithPrefix())) })
	old := revision()
	measure(small, "rewrite half of the keys", func() { fill(heavy, *keys/2) })
	measure(small, "list at an old revision", func() { must(heavy.Get(ctx, prefix, etcd.WithPrefix(), etcd.WithRev(old))) })
	measure(small, "watch from an old revision", func() { catchUp(heavy, old+1, *keys/2) })
	measure(small, "compaction", func() { must(heavy.Compact(ctx, revision(), etcd.WithCompactPhysical())) })
	measure(small, "snapshot", func() {
		stream := must(heavy.Snapshot(ctx))
		defer stream.Close()
		must(io.Copy(io.Discard, stream))
	})
	measure(small, "defragmentation", func() { must(heavy.Defragment(ctx, urls[0])) })
	lease := must(heavy.Grant(ctx, 600)).ID
	fill(heavy, *keys/5, etcd.WithLease(lease))
	measure(small, "revoke a lease with a fifth of the keys", func() { must(heavy.Revoke(ctx, lease)) })
	measure(small, "delete the other keys", func() { must(heavy.Delete(ctx, prefix, etcd.WithPrefix())) })
}
