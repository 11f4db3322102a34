// The processes of storms.py: the bystanders, one storm, or a relay that delays the links between members.
// Each prints "ready" when it is prepared. The bystanders then run until their input ends; a storm starts at that moment.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	bystanders        = 30
	bystanderTTL      = 5
	bystanderInterval = 300 * time.Millisecond // 100 requests per second in all
)

var (
	endpoints = flag.String("endpoints", "", "client URLs, separated by commas")
	caFile    = flag.String("ca", "", "certificate of the authority")
	ownFile   = flag.String("cert", "", "certificate and key of the clients")
	stormName = flag.String("storm", "", "run this storm instead of the bystanders")
	scale     = flag.Float64("scale", 1, "size of the storm")
	seconds   = flag.Float64("seconds", 10, "duration of a storm that has no end of its own")
	relays    = flag.String("relay", "", "run relays instead, as OUTER:INNER ports separated by commas")
	ctx       = context.Background()
	security  = sync.OnceValue(func() *tls.Config {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile(*caFile)))
		return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{must(tls.LoadX509KeyPair(*ownFile, *ownFile))}}
	})
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// connect returns a client with one connection. The members take turns.
func connect(n int) *etcd.Client {
	urls := strings.Split(*endpoints, ",")
	config := etcd.Config{Endpoints: []string{urls[n%len(urls)]}, TLS: security(), Logger: zap.NewNop()}
	return must(etcd.New(config))
}

func concurrently(count int, work func(int)) {
	var done sync.WaitGroup
	for n := range count {
		done.Add(1)
		go func() {
			defer done.Done()
			work(n)
		}()
	}
	done.Wait()
}

func readyAndWait() {
	fmt.Println("ready")
	must(io.Copy(io.Discard, os.Stdin))
}

func report(values map[string]float64) {
	must(0, json.NewEncoder(os.Stdout).Encode(values))
}

// patiently repeats a request that is not being measured.
func patiently[T any](request func() (T, error)) T {
	for range 60 {
		if value, err := request(); err == nil {
			return value
		}
		time.Sleep(500 * time.Millisecond)
	}
	return must(request())
}

type bystander struct {
	client  *etcd.Client
	key     string
	renewed <-chan *etcd.LeaseKeepAliveResponse
	lock    sync.Mutex
	waitsMs []float64
	failed  int
}

func newBystander(n int) *bystander {
	one := &bystander{client: connect(n), key: fmt.Sprintf("bystander/%d", n)}
	lease := must(one.client.Grant(ctx, bystanderTTL)).ID
	must(one.client.Put(ctx, one.key+"/lock", "", etcd.WithLease(lease)))
	one.renewed = must(one.client.KeepAlive(ctx, lease))
	return one
}

// run alternates reads and writes. It does not wait for responses between them.
func (one *bystander) run(stop <-chan struct{}) {
	var sent sync.WaitGroup
	defer sent.Wait()
	ticker := time.NewTicker(bystanderInterval)
	defer ticker.Stop()
	for n := 0; ; n++ {
		select {
		case <-stop:
			return
		case <-ticker.C:
			sent.Add(1)
			go func() {
				defer sent.Done()
				one.request(n%2 == 0)
			}()
		}
	}
}

func (one *bystander) request(isRead bool) {
	limited, cancel := context.WithTimeout(ctx, 60*time.Second)
	defer cancel()
	began, err := time.Now(), error(nil)
	if isRead {
		_, err = one.client.Get(limited, one.key)
	} else {
		_, err = one.client.Put(limited, one.key, "small")
	}
	one.lock.Lock()
	defer one.lock.Unlock()
	one.waitsMs = append(one.waitsMs, time.Since(began).Seconds()*1000)
	if err != nil {
		one.failed++
	}
}

// hasLostLease is also true if only the client has given up, because no response came within the TTL.
func (one *bystander) hasLostLease() bool {
	for {
		select {
		case _, isOpen := <-one.renewed:
			if !isOpen {
				return true
			}
		default:
			return patiently(func() (*etcd.GetResponse, error) { return one.client.Get(ctx, one.key+"/lock") }).Count == 0
		}
	}
}

func runBystanders() {
	all := make([]*bystander, bystanders)
	concurrently(len(all), func(n int) { all[n] = newBystander(n) })
	term := func() float64 {
		return float64(patiently(func() (*etcd.GetResponse, error) { return all[0].client.Get(ctx, "x") }).Header.RaftTerm)
	}
	before, stop := term(), make(chan struct{})
	go func() {
		readyAndWait()
		close(stop)
	}()
	concurrently(len(all), func(n int) {
		time.Sleep(time.Duration(n) * bystanderInterval / bystanders)
		all[n].run(stop)
	})
	found, waits := map[string]float64{"elections": term() - before, "leases_lost": 0}, []float64{}
	for _, one := range all {
		waits = append(waits, one.waitsMs...)
		found["failed"] += float64(one.failed)
		if one.hasLostLease() {
			found["leases_lost"]++
		}
	}
	slices.Sort(waits)
	found["p99_ms"] = waits[len(waits)*99/100]
	report(found)
}

func main() {
	flag.Parse()
	switch {
	case *relays != "":
		runRelays()
	case *stormName != "":
		runStorm(storms[*stormName])
	default:
		runBystanders()
	}
}
