package main

import (
	"context"
	"fmt"
	"hash/crc32"
	"log"
	"slices"
	"strings"
	"time"

	sdk "meridian.example/meridian"
)

const plainTable = "app.lww"

// An sdkStore spreads its clients evenly over Go SDK clients, one for each datacenter.
type sdkStore []*sdk.Table

func (t sdkStore) table(client int) *sdk.Table { return t[client%len(t)] }

func (t sdkStore) put(ctx context.Context, client int, key string, value []byte) error {
	return t.table(client).Put(ctx, key, value)
}

func (t sdkStore) get(ctx context.Context, client int, key string) ([]byte, error) {
	row, err := t.table(client).Get(ctx, key)
	if err != nil {
		return nil, err
	}
	return row.Value()
}

// connectSDK returns a store whose clients end with the sandbox.
func connectSDK(s *sandbox, m *meridian, table string) (tables sdkStore, _ error) {
	var seen []string
	for _, node := range m.Nodes {
		if slices.Contains(seen, node.Datacenter) {
			continue
		}
		client, err := sdk.Connect(s.ctx, sdk.Config{Endpoints: []string{node.Grpc}, Timeout: time.Minute})
		if err != nil {
			return nil, err
		}
		context.AfterFunc(s.ctx, func() { client.Close() })
		seen, tables = append(seen, node.Datacenter), append(tables, client.Table(table))
	}
	return tables, nil
}

// startPlain starts one datacenter with three replicas of plainTable, and connects the Go SDK.
func (b *bench) startPlain(s *sandbox, nodes int) (*meridian, sdkStore, error) {
	log.Printf("starting %d nodes", nodes)
	var members []string
	for n := range nodes {
		members = append(members, fmt.Sprintf(`{ name = "local-%d", rack = "%c" }`, n+1, 'a'+n%3))
	}
	topology := fmt.Sprintf("name = \"plain\"\nreplication = { local = 3 }\n[[datacenters]]\nname = \"local\"\nnodes = [%s]\n", strings.Join(members, ", "))
	m, err := b.startTopology(s, topology, append([]string{"--set=storage.memory_mb=1024"}, b.settings...)...)
	if err == nil {
		err = b.commands(s, m, "table create "+plainTable+" --policy lww")
	}
	if err != nil {
		return nil, nil, err
	}
	tables, err := connectSDK(s, m, plainTable)
	return m, tables, err
}

// comparePutAndGet measures a subject beside its baseline.
func (b *bench) comparePutAndGet(s *sandbox, title string, target, baseline *subject) ([]table, error) {
	return b.compareCosts(s, []comparison{
		{"Put, " + title, 0, b.fewerKeys(), []*subject{target}, []*subject{baseline}},
		{"Get, " + title, 100, b.fewerKeys(), []*subject{target}, []*subject{baseline}},
	})
}

// compareProtocols measures what a request of the Go SDK costs three nodes, beside one over RESP.
func compareProtocols(b *bench, s *sandbox) ([]table, error) {
	m, tables, err := b.startPlain(s, 3)
	if err != nil {
		return nil, err
	}
	return b.comparePutAndGet(s, "servers of three nodes",
		&subject{"Go SDK", "lww", tables, m.pids()}, &subject{"RESP", "lww", connectRESP(m.addresses(), plainTable), m.pids()})
}

// A shardedStore divides the keys among separate clusters.
type shardedStore []store

func (shards shardedStore) of(key string) store {
	return shards[crc32.ChecksumIEEE([]byte(key))%uint32(len(shards))]
}

func (shards shardedStore) put(ctx context.Context, client int, key string, value []byte) error {
	return shards.of(key).put(ctx, client, key, value)
}

func (shards shardedStore) get(ctx context.Context, client int, key string) ([]byte, error) {
	return shards.of(key).get(ctx, client, key)
}

// compareScaling measures one cluster beside as many nodes in clusters of three, which scale linearly.
func compareScaling(b *bench, s *sandbox) ([]table, error) {
	whole, tables, err := b.startPlain(s, b.nodes)
	if err != nil {
		return nil, err
	}
	var shards shardedStore
	var pids []int
	for range b.nodes / 3 {
		m, shard, err := b.startPlain(s, 3)
		if err != nil {
			return nil, err
		}
		shards, pids = append(shards, shard), append(pids, m.pids()...)
	}
	defer func(each int) { clients = each }(clients)
	clients *= len(shards)
	return b.comparePutAndGet(s, "through the Go SDK",
		&subject{fmt.Sprint(b.nodes, " nodes"), "lww", tables, whole.pids()},
		&subject{fmt.Sprint(len(shards), " clusters of 3"), "lww", shards, pids})
}
