package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"
)

const loopback = "127.0.0.1"

// A meridian is a running development cluster.
type meridian struct {
	dir   string
	Ready bool `json:"ready"`
	Nodes []struct {
		Name       string `json:"name"`
		Datacenter string `json:"datacenter"`
		Rest       string `json:"rest"`
		Resp       string `json:"resp"`
		Grpc       string `json:"grpc"`
		State      string `json:"state"`
		Internode  string `json:"links"`
		Pid        int    `json:"pid"`
	} `json:"nodes"`
	Links []struct {
		PassedBytes float64 `json:"passed_bytes"`
	} `json:"links"`
}

func (b *bench) startMeridian(s *sandbox, topology string, options ...string) (*meridian, error) {
	dir, err := s.folder("meridian")
	if err != nil {
		return nil, err
	}
	return b.startMeridianIn(s, dir, topology, options...)
}

func (b *bench) startMeridianIn(s *sandbox, dir, topology string, options ...string) (*meridian, error) {
	m := &meridian{dir: dir}
	isReady := func() bool { return b.readStatus(s, m) == nil && m.Ready }
	args := []string{"dev", "--topology", topology, "--ports", "auto", "--data", dir}
	return m, s.start(isReady, b.binary, append(args, options...)...)
}

// startTopology starts a cluster from the text of a topology file.
func (b *bench) startTopology(s *sandbox, text string, options ...string) (*meridian, error) {
	file := filepath.Join(s.dir, "topology.toml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return nil, err
	}
	return b.startMeridian(s, file, options...)
}

// startNodeAndPeers returns the RESP address of one node, and then that of each peer.
func (b *bench) startNodeAndPeers(s *sandbox, peers ...func(*sandbox) (string, error)) ([]string, error) {
	node, err := b.startMeridian(s, "one-node")
	if err != nil {
		return nil, err
	}
	addresses := node.addresses()
	for _, start := range peers {
		address, err := start(s)
		if err != nil {
			return nil, err
		}
		addresses = append(addresses, address)
	}
	return addresses, nil
}

// commands runs command lines on a cluster until one fails. Spaces separate the arguments.
func (b *bench) commands(s *sandbox, m *meridian, lines ...string) error {
	for _, line := range lines {
		if _, err := s.output(b.binary, append(strings.Fields(line), "--data", m.dir)...); err != nil {
			return fmt.Errorf("%s: %w", line, err)
		}
	}
	return nil
}

func (b *bench) readStatus(s *sandbox, m *meridian) error {
	status, err := s.output(b.binary, "dev", "status", "--data", m.dir, "--json")
	if err != nil {
		return err
	}
	return json.Unmarshal(status, m)
}

func (m *meridian) addresses() []string {
	var addresses []string
	for _, node := range m.Nodes {
		addresses = append(addresses, node.Resp)
	}
	return addresses
}

// pids returns the processes of the running nodes.
func (m *meridian) pids() []int {
	var pids []int
	for _, node := range m.Nodes {
		if node.State == "running" {
			pids = append(pids, node.Pid)
		}
	}
	return pids
}

// cpuTime sums the user and system time of processes.
func cpuTime(pids []int) (time.Duration, error) {
	const tick = 10 * time.Millisecond
	var sum time.Duration
	for _, pid := range pids {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			return 0, fmt.Errorf("reading the CPU time of a server: %w", err)
		}
		// Count from the end of the program's name, which may contain spaces.
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		var user, system time.Duration
		if _, err := fmt.Sscan(fields[11]+" "+fields[12], &user, &system); err != nil {
			return 0, err
		}
		sum += (user + system) * tick
	}
	return sum, nil
}

// processCounter returns the number after a label in a process's file under /proc.
func processCounter(pid int, file, label string) (value float64, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), label)
	_, err = fmt.Sscan(rest, &value)
	return value, err
}

// peakMemoryMiB returns the highest resident memory of any node so far.
func (m *meridian) peakMemoryMiB() (float64, error) {
	var peak float64
	for _, node := range m.Nodes {
		kib, err := processCounter(node.Pid, "status", "VmHWM:")
		if err != nil {
			return 0, err
		}
		peak = max(peak, kib/1024)
	}
	return peak, nil
}

// startRedis starts Redis with an append-only file, and returns its address.
func startRedis(s *sandbox) (string, error) {
	return startConfigured(s, "redis-server", "", "appendonly yes\nappendfsync everysec\n")
}

func startKvrocks(s *sandbox) (string, error) {
	return startConfigured(s, "kvrocks", "-c", "")
}

// startReplicatedRedis turns snapshots and rewrites off, because cpuTime misses child processes.
func startReplicatedRedis(s *sandbox) (subject, error) {
	settings := "appendonly yes\nappendfsync everysec\nauto-aof-rewrite-percentage 0\nsave \"\"\nrepl-diskless-sync no\n"
	primary, pids, err := startWithReplicas(s, "redis-server", "", settings)
	return subject{name: "Redis", store: waitingStore{primary}, pids: pids}, err
}

func startReplicatedKvrocks(s *sandbox) (subject, error) {
	primary, pids, err := startWithReplicas(s, "kvrocks", "-c", fmt.Sprintln("workers", runtime.NumCPU()))
	return subject{name: "Kvrocks", store: primary, pids: pids}, err
}

// startWithReplicas starts a primary, and waits until two replicas follow it.
func startWithReplicas(s *sandbox, program, option, settings string) (primary respStore, pids []int, err error) {
	for range 3 {
		address, err := startConfigured(s, program, option, settings)
		if err != nil {
			return nil, nil, err
		}
		pids = append(pids, s.lastPid)
		if primary == nil {
			primary = connectRESP([]string{address}, "")
			settings += fmt.Sprintln("slaveof", strings.Replace(address, ":", " ", 1))
		}
	}
	for start := time.Now(); time.Since(start) < startTimeout; s.wait(200 * time.Millisecond) {
		info, err := primary[0].Info(s.ctx, "replication").Result()
		if err != nil || strings.Contains(info, "connected_slaves:2") {
			return primary, pids, err
		}
	}
	return nil, nil, fmt.Errorf("the replicas of %s did not connect", program)
}

// startConfigured starts a server that reads a configuration file in Redis's format.
func startConfigured(s *sandbox, program, option, settings string) (string, error) {
	dir, err := s.folder(program)
	if err != nil {
		return "", err
	}
	port, err := freePort(loopback)
	if err != nil {
		return "", err
	}
	file, address := filepath.Join(dir, "server.conf"), net.JoinHostPort(loopback, port)
	text := fmt.Sprintf("bind %s\nport %s\ndir %s\n%s", loopback, port, dir, settings)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return "", err
	}
	return address, s.start(listensAt(address), program, append(strings.Fields(option), file)...)
}
