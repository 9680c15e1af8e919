package main

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
)

const loopback = "127.0.0.1"

// A meridian is a running development cluster.
type meridian struct {
	dir   string
	Ready bool `json:"ready"`
	Nodes []struct {
		Name string `json:"name"`
		Rest string `json:"rest"`
		Resp string `json:"resp"`
		Pid  int    `json:"pid"`
	} `json:"nodes"`
}

func (b *bench) startMeridian(s *sandbox, topology string, options ...string) (*meridian, error) {
	dir, err := s.folder("meridian")
	if err != nil {
		return nil, err
	}
	m := &meridian{dir: dir}
	isReady := func() bool { return b.readStatus(s, m) == nil && m.Ready }
	args := []string{"dev", "--topology", topology, "--ports", "auto", "--data", dir}
	return m, s.start(isReady, b.binary, append(args, options...)...)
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

// peakMemoryMiB returns the highest resident memory of any node so far.
func (m *meridian) peakMemoryMiB() (float64, error) {
	var peak float64
	for _, node := range m.Nodes {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", node.Pid))
		if err != nil {
			return 0, err
		}
		_, rest, _ := strings.Cut(string(status), "VmHWM:")
		var kib float64
		if _, err := fmt.Sscan(rest, &kib); err != nil {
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
