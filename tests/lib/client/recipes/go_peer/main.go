// A peer for the recipe tests: etcd's Go client, which reads commands and writes responses as lines of JSON.
//
// Command: {"do": "get", "key": "k", "value": "v"}; response: {"keys": [...], "values": [...], "revision": 5, "error": ""}.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
)

type command struct {
	Do    string
	Key   string
	Value string
}

type response struct {
	Keys     []string `json:"keys"`
	Values   []string `json:"values"`
	Revision int64    `json:"revision"`
	Error    string   `json:"error"`
}

type peer struct {
	client *clientv3.Client
	leased clientv3.KV
	found  response
}

func (p *peer) add(key, value string) {
	p.found.Keys = append(p.found.Keys, key)
	p.found.Values = append(p.found.Values, value)
}

func (p *peer) do(c command) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	switch c.Do {
	case "get":
		got, err := p.leased.Get(ctx, c.Key)
		if err != nil {
			return err
		}
		for _, kv := range got.Kvs {
			p.add(string(kv.Key), string(kv.Value))
		}
	case "put":
		_, err := p.leased.Put(ctx, c.Key, c.Value)
		return err
	case "delete":
		_, err := p.leased.Delete(ctx, c.Key)
		return err
	case "delete_prefix":
		_, err := p.leased.Delete(ctx, c.Key, clientv3.WithPrefix())
		return err
	case "txn":
		then := []clientv3.Op{clientv3.OpPut(c.Key, c.Value), clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut(c.Key+"/2", c.Value)}, nil)}
		_, err := p.leased.Txn(ctx).Then(then...).Commit()
		return err
	case "endpoint_add", "endpoint_list":
		manager, err := endpoints.NewManager(p.client, c.Value)
		if err != nil {
			return err
		}
		if c.Do == "endpoint_add" {
			return manager.AddEndpoint(ctx, c.Key, endpoints.Endpoint{Addr: "go:<1>", Metadata: map[string]int{"weight": 2}})
		}
		all, err := manager.List(ctx)
		for key, endpoint := range all {
			p.add(key, fmt.Sprintf("%s %v", endpoint.Addr, endpoint.Metadata))
		}
		return err
	case "mirror":
		syncer := mirror.NewSyncer(p.client, c.Key, 0)
		pages, failures := syncer.SyncBase(ctx)
		for page := range pages {
			for _, kv := range page.Kvs {
				p.add(string(kv.Key), string(kv.Value))
			}
		}
		return <-failures
	case "namespace_put":
		_, err := namespace.NewKV(p.client, c.Value).Put(ctx, c.Key, "from Go")
		return err
	default:
		return fmt.Errorf("no such command: %s", c.Do)
	}
	return nil
}

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{os.Args[1]}, DialTimeout: 10 * time.Second})
	if err != nil {
		panic(err)
	}
	leased, closeLeased, err := leasing.NewKV(client, os.Args[2])
	if err != nil {
		panic(err)
	}
	lines := bufio.NewScanner(os.Stdin)
	out := json.NewEncoder(os.Stdout)
	for lines.Scan() {
		var c command
		p := peer{client: client, leased: leased}
		err := json.Unmarshal(lines.Bytes(), &c)
		if err == nil {
			err = p.do(c)
		}
		if err != nil {
			p.found.Error = err.Error()
		}
		if err := out.Encode(p.found); err != nil {
			panic(err)
		}
	}
	closeLeased()
	client.Close()
}
