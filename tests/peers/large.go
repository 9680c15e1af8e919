package main

import (
	"fmt"
	"log"
	"strconv"
	"time"
)

// The suites that take -megabytes write rows of this size.
const (
	rowBytes  = 1000
	rowsPerMB = 1_000_000 / rowBytes
)

// measureLarge loads, reads and restarts a node, and then another with a tenth of the data.
func measureLarge(b *bench, s *sandbox) ([]table, error) {
	sizes := []int{10 * b.megabytes, b.megabytes}
	t := table{Title: "One node with rows of 1 KB", Columns: []string{fmt.Sprint(sizes[0], " MB"), fmt.Sprint(sizes[1], " MB")}}
	for column, megabytes := range sizes {
		log.Printf("large: writing %d MB", megabytes)
		m, err := b.startMeridian(s, "one-node", "--set=storage.memory_mb=2048")
		if err != nil {
			return nil, err
		}
		node := largeNode{b, s, m, megabytes * rowsPerMB, func(figure string, sample float64) { t.add(figure, column, sample) }}
		for _, step := range []func() error{node.load, node.read, node.restart} {
			if err := step(); err != nil {
				return nil, err
			}
		}
		if err := b.commands(s, m, "dev stop"); err != nil {
			return nil, err
		}
	}
	return []table{t}, nil
}

// A largeNode measures one column of the large suite.
type largeNode struct {
	*bench
	box     *sandbox
	cluster *meridian
	rows    int
	record  func(figure string, sample float64)
}

func (n largeNode) get(requests int, options string) error {
	n.runs++
	return n.commands(n.box, n.cluster, fmt.Sprintf("bench --table redis.big --gets 100 --warmup 1ms --timeout 1m --keys %d --requests %d --seed %d %s",
		n.rows, requests, n.runs, options))
}

func (n largeNode) cpuTimeOnceIdle() (time.Duration, error) {
	return (&subject{name: "Meridian", pids: n.cluster.pids()}).cpuTimeOnceIdle(n.box)
}

func (n largeNode) load() error {
	// The values of `meridian bench` would compress to almost nothing.
	if err := n.commands(n.box, n.cluster, "table create redis.big --policy lww --compression none"); err != nil {
		return err
	}
	if err := n.get(1, "--fill --pipeline 16 --clients 16 --value-bytes "+strconv.Itoa(rowBytes)); err != nil {
		return err
	}
	if _, err := n.cpuTimeOnceIdle(); err != nil {
		return err
	}
	usage, err := n.box.output("du", "-sB1", n.cluster.dir)
	var stored float64
	// du fails if a compaction deletes a file meanwhile, but still prints the sum.
	if _, unreadable := fmt.Sscan(string(usage), &stored); unreadable != nil {
		return fmt.Errorf("du printed %q (%v)", usage, err)
	}
	n.record("Data directory, MB", stored/1e6)
	written, err := processCounter(n.cluster.Nodes[0].Pid, "io", "write_bytes:")
	if err != nil {
		return err
	}
	n.record("Bytes written per byte loaded", written/float64(n.rows*rowBytes))
	peak, err := n.cluster.peakMemoryMiB()
	n.record("Peak memory while loading, MiB", peak)
	return err
}

func (n largeNode) read() error {
	for range n.rounds {
		before, err := n.cpuTimeOnceIdle()
		if err != nil {
			return err
		}
		if err := n.get(n.requests, "--threads 1"); err != nil {
			return err
		}
		after, err := cpuTime(n.cluster.pids())
		if err != nil {
			return err
		}
		n.record("CPU µs/read", float64((after-before).Microseconds())/float64(n.requests))
	}
	return nil
}

func (n largeNode) restart() error {
	name := n.cluster.Nodes[0].Name
	if err := n.commands(n.box, n.cluster, "dev kill "+name); err != nil {
		return err
	}
	start := time.Now()
	if err := n.commands(n.box, n.cluster, "dev start "+name); err != nil {
		return err
	}
	err := n.get(1, "--clients 1")
	n.record("Start to first read after a kill, s", time.Since(start).Seconds())
	return err
}
