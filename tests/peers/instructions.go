package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Callgrind slows a server about fifty times, so the load is small.
const (
	countedRequests = 4800
	countedKeys     = 2000
)

// A counted is a server whose processes run under callgrind.
type counted struct {
	address string
	pids    []int
}

// countInstructions counts user-space instructions per request, which vary far less than rates do.
func countInstructions(b *bench, parent *sandbox) ([]table, error) {
	small := *b
	small.keys = countedKeys
	t := table{Title: "Instructions per request", Columns: []string{"One node", "Kvrocks", "Redis", "Three nodes"}}
	starts := []func(*sandbox) (counted, error){
		b.countedCluster("one-node"), countedPeer(startKvrocks), countedPeer(startRedis), b.countedCluster("three-node"),
	}
	for column, start := range starts {
		log.Printf("instructions: %s", t.Columns[column])
		if err := small.countColumn(parent, start, &t, column); err != nil {
			return nil, err
		}
	}
	return []table{t}, nil
}

func (b *bench) countedCluster(topology string) func(*sandbox) (counted, error) {
	return func(s *sandbox) (counted, error) {
		m, err := b.startMeridian(s, topology, "--set", "replication.request_timeout_ms=60000",
			"--set", "internode.down_after_ms=60000")
		if err != nil {
			return counted{}, err
		}
		return counted{m.Nodes[0].Resp, m.pids()}, nil
	}
}

func countedPeer(start func(*sandbox) (string, error)) func(*sandbox) (counted, error) {
	return func(s *sandbox) (counted, error) {
		address, err := start(s)
		return counted{address, []int{s.lastPid}}, err
	}
}

// countColumn runs one server alone, because a slower run includes more background work.
func (b *bench) countColumn(parent *sandbox, start func(*sandbox) (counted, error), t *table, column int) error {
	s, err := newSandbox(parent.ctx)
	if err != nil {
		return err
	}
	defer s.close()
	s.wrapper = []string{"valgrind", "--tool=callgrind", "--trace-children=yes", "--instr-atstart=no",
		"--callgrind-out-file=" + filepath.Join(s.dir, "callgrind.%p")}
	server, err := start(s)
	if err != nil {
		return err
	}
	if err := server.control(s, "--instr=on"); err != nil {
		return err
	}
	for _, command := range []string{"SET", "GET", "INCR", "HSET"} {
		for _, depth := range []int{1, 16} {
			var total float64
			// The first round only warms the server up.
			for range 2 {
				if _, err := b.redisBenchmark(s, server.address, command, depth, countedRequests); err != nil {
					return err
				}
				if total, err = server.takeCount(s); err != nil {
					return err
				}
			}
			t.add(fmt.Sprintf("%s -P %d", command, depth), column, total/countedRequests)
		}
	}
	return nil
}

func (c counted) control(s *sandbox, option string) error {
	args := []string{option}
	for _, pid := range c.pids {
		args = append(args, strconv.Itoa(pid))
	}
	_, err := s.output("callgrind_control", args...)
	return err
}

// takeCount returns the instructions of all processes since the previous call.
func (c counted) takeCount(s *sandbox) (float64, error) {
	if err := c.control(s, "--dump"); err != nil {
		return 0, err
	}
	dumps, err := filepath.Glob(filepath.Join(s.dir, "callgrind.*.*"))
	if err != nil || len(dumps) != len(c.pids) {
		return 0, fmt.Errorf("callgrind wrote %d dumps for %d processes", len(dumps), len(c.pids))
	}
	var sum float64
	for _, dump := range dumps {
		text, err := os.ReadFile(dump)
		if err != nil {
			return 0, err
		}
		_, rest, _ := strings.Cut(string(text), "\ntotals:")
		var total float64
		if _, err := fmt.Sscan(rest, &total); err != nil {
			return 0, fmt.Errorf("%s has no total: %w", dump, err)
		}
		sum += total
		if err := os.Remove(dump); err != nil {
			return 0, err
		}
	}
	return sum, nil
}
