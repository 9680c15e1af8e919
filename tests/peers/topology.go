package main

import (
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const spareNode = `node = { name = %q, datacenter = %q, rack = %q, data_dir = "data" }
cluster = { secret_file = %q, seeds = [%q] }
internode = { listen = %q }
listen = { resp = "127.0.0.1:0", rest = "127.0.0.1:0", grpc = "127.0.0.1:0" }
storage = { memory_mb = 256 }
`

// A topologyChange is a timed command that copies a share of the rows once.
type topologyChange struct {
	name string
	// node is started first, if it is set.
	node, datacenter, rack string
	prepare                []string
	command                string
	share                  float64
}

// topologyChanges run in this order on one cluster of three nodes, in racks a, b and c.
var topologyChanges = []topologyChange{
	{name: "Join", node: "local-4", datacenter: "local", rack: "d", command: "layout join local-4", share: 0.75},
	{name: "Decommission", command: "layout decommission local-4", share: 0.75},
	{
		name: "Replace", node: "local-5", datacenter: "local", rack: "c",
		prepare: []string{"dev kill local-3"},
		command: "layout replace local-3 --by local-5 --dead local-3", share: 1,
	},
	{
		name: "New datacenter", node: "remote-1", datacenter: "remote", rack: "a",
		prepare: []string{
			"layout remove-node local-3 --commit",
			"layout join remote-1 --new-datacenter --commit --wait",
			"rates set cross_dc_mb=200 --all",
		},
		command: "layout set-replication redis 1 --datacenter remote", share: 1,
	},
}

// measureTopology times each topology change once, without clients.
func measureTopology(b *bench, s *sandbox) ([]table, error) {
	m, err := b.startMeridian(s, "three-node")
	if err != nil {
		return nil, err
	}
	if err := b.commands(s, m, "table create redis.lww --policy lww"); err != nil {
		return nil, err
	}
	log.Printf("topology: writing %d MB", b.megabytes)
	if err := fill(s.ctx, connectRESP(m.addresses(), "redis.lww"), b.megabytes*rowsPerMB, rowBytes); err != nil {
		return nil, err
	}
	t := table{Title: fmt.Sprintf("Topology changes with %d MB", b.megabytes), Columns: []string{"Meridian"}}
	var spares []int
	for _, change := range topologyChanges {
		log.Printf("topology: %s", strings.ToLower(change.name))
		if change.node != "" {
			if err := b.startSpare(s, m, change); err != nil {
				return nil, err
			}
			spares = append(spares, s.lastPid)
		}
		if err := b.commands(s, m, change.prepare...); err != nil {
			return nil, err
		}
		if err := b.readStatus(s, m); err != nil {
			return nil, err
		}
		nodes := subject{name: "Meridian", pids: append(m.pids(), spares...)}
		before, err := nodes.cpuTimeOnceIdle(s)
		if err != nil {
			return nil, err
		}
		start := time.Now()
		if err := b.commands(s, m, change.command+" --commit --wait --wait-timeout 60m"); err != nil {
			return nil, err
		}
		after, err := cpuTime(nodes.pids)
		if err != nil {
			return nil, err
		}
		moved := change.share * float64(b.megabytes)
		t.add(change.name+", MB/s", 0, moved/time.Since(start).Seconds())
		t.add(change.name+", CPU s/GB", 0, 1000*(after-before).Seconds()/moved)
	}
	return []table{t}, nil
}

// startSpare starts the change's node, and waits until the cluster lists it.
func (b *bench) startSpare(s *sandbox, m *meridian, change topologyChange) error {
	dir, err := s.folder(change.node)
	if err != nil {
		return err
	}
	port, err := freePort(loopback)
	if err != nil {
		return err
	}
	file := filepath.Join(dir, "node.toml")
	text := fmt.Sprintf(spareNode, change.node, change.datacenter, change.rack,
		filepath.Join(m.dir, "secret"), m.Nodes[0].Internode, net.JoinHostPort(loopback, port))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return err
	}
	isListed := func() bool {
		nodes, err := s.output(b.binary, "nodes", "--json", "--data", m.dir)
		return err == nil && strings.Contains(string(nodes), change.node)
	}
	return s.start(isListed, b.binary, "server", "--config", file)
}
