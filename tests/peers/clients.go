package main

import (
	_ "embed"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// sdkSources is relative to this folder, in which `go -C` runs the command.
const sdkSources = "../../crates/client"

// Python is slow enough for a share of -requests.
const pythonRequestsDivisor = 10

var (
	//go:embed clients.py
	pythonScript []byte
	//go:embed clients.mjs
	nodeScript []byte
)

// A script measures an SDK, or with the argument "redis" its language's Redis client.
type script struct {
	name              string
	command           []string
	sdkAddresses      []string
	requests, clients int
}

// compareClients measures the CPU time of each SDK beside that of a Redis client, on the same nodes.
func compareClients(b *bench, s *sandbox) ([]table, error) {
	python, err := installPython(s)
	if err != nil {
		return nil, err
	}
	node, err := installNode(s)
	if err != nil {
		return nil, err
	}
	m, tables, err := b.startPlain(s, 3)
	if err != nil {
		return nil, err
	}
	self := []int{os.Getpid()}
	results, err := b.comparePutAndGet(s, "the Go client's own process",
		&subject{"Go SDK", "lww", tables, self}, &subject{"go-redis", "lww", connectRESP(m.addresses(), plainTable), self})
	if err != nil {
		return nil, err
	}
	var grpc, rest []string
	for _, node := range m.Nodes {
		grpc, rest = append(grpc, node.Grpc), append(rest, "http://"+node.Rest)
	}
	t, fewer := table{Title: "The client's own process, CPU µs/request", Columns: []string{"SDK", "Redis client"}}, b.requests/pythonRequestsDivisor
	for round := range b.rounds {
		for _, each := range []script{
			{"blocking Python beside redis-py", slices.Concat(python, []string{"blocking"}), grpc, fewer, 1},
			{"asyncio beside redis-py", slices.Concat(python, []string{"asyncio"}), grpc, fewer, clients},
			{"TypeScript on Node beside ioredis", node, rest, b.requests, clients},
		} {
			log.Printf("%s: round %d of %d", each.name, round+1, b.rounds)
			if err := each.runRound(s, &t, m.Nodes[0].Resp, b.fewerKeys()); err != nil {
				return nil, fmt.Errorf("%s: %w", each.name, err)
			}
		}
	}
	return append(results, t), nil
}

func (p script) runRound(s *sandbox, t *table, resp string, keys int) error {
	for column, client := range [][]string{{"sdk", strings.Join(p.sdkAddresses, ",")}, {"redis", resp}} {
		args := slices.Concat(p.command[1:], client, []string{plainTable})
		for _, number := range []int{p.clients, max(p.requests/p.clients, 1), keys, valueBytes} {
			args = append(args, strconv.Itoa(number))
		}
		text, err := s.output(p.command[0], args...)
		if err != nil {
			return err
		}
		var put, get float64
		if _, err := fmt.Sscan(string(text), &put, &get); err != nil {
			return fmt.Errorf("unexpected output %q: %w", text, err)
		}
		t.add("Put, "+p.name, column, put)
		t.add("Get, "+p.name, column, get)
	}
	return nil
}

// installPython returns the command that runs clients.py.
func installPython(s *sandbox) ([]string, error) {
	environment, file := filepath.Join(s.dir, "python"), filepath.Join(s.dir, "clients.py")
	python := filepath.Join(environment, "bin", "python")
	err := s.runAll(
		[]string{"uv", "venv", "--python", "python3", environment},
		[]string{"uv", "pip", "install", "--python", python, "--reinstall-package", "meridian-client", sdkSources + "/python", "redis==8.2.1"})
	if err != nil {
		return nil, err
	}
	return []string{python, file}, os.WriteFile(file, pythonScript, 0o600)
}

// installNode returns the command that runs clients.mjs.
func installNode(s *sandbox) ([]string, error) {
	source, file := sdkSources+"/typescript", filepath.Join(s.dir, "clients.mjs")
	err := s.runAll(
		[]string{"npm", "ci", "--no-audit", "--prefer-offline", "--ignore-scripts", "--prefix", source},
		[]string{"npm", "run", "prepack", "--prefix", source},
		[]string{"npm", "install", "--no-audit", "--prefer-offline", "--ignore-scripts", "--install-links", "--prefix", s.dir, source, "ioredis@6.2.0"})
	if err != nil {
		return nil, err
	}
	return []string{"node", file}, os.WriteFile(file, nodeScript, 0o600)
}
