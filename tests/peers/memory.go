package main

import (
	"crypto/rand"
	"fmt"
	"log"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// budgetMiB is what `meridian dev` gives a node.
	budgetMiB   = 256
	slowClients = 9_990
)

// hungryScript holds 40 MB while it counts.
const hungryScript = `local t = {} for i = 1, 40 do t[i] = string.rep(string.char(64 + i), 1e6) end
for i = 1, 5e6 do end return #t`

// A strain is a load that asks for more memory than a node has.
type strain struct {
	name, topology string
	run            strainer
}

type strainer func(*bench, *sandbox, *meridian) error

var strains = []strain{
	{"600 writers of 200 KiB", "one-node", writers(600, 1, "SET", 1, 200<<10)},
	{"600 writers of 200 KiB", "three-node", writers(600, 1, "SET", 1, 200<<10)},
	{"60 writers of 4 MiB", "one-node", writers(60, 1, "SET", 1, 4<<20)},
	{"60 writers of 4 MiB", "three-node", writers(60, 1, "SET", 1, 4<<20)},
	{"30 writers of 4 MB over gRPC", "one-node", writeOverGRPC},
	{"MULTI of 2,500 strings of 4 KB", "three-node", writers(16, 2500, "SET", 1, 4000)},
	{"MULTI of 2,500 members of 4 KB", "three-node", writers(16, 2500, "SADD", 1, 4000)},
	{"MULTI of 2,500 strings of 8 bytes", "three-node", writers(60, 2500, "SET", 1, 8)},
	{"SADD of 2,500 members of 4 KB", "three-node", writers(16, 1, "SADD", 2500, 4000)},
	{"SADD of 10,000 members of 8 bytes", "three-node", writers(60, 1, "SADD", 10_000, 8)},
	{"RPUSH of 10,000 elements of 8 bytes", "three-node", writers(60, 1, "RPUSH", 10_000, 8)},
	{"Catching up on 80,000 writes of 4 KB", "three-node", catchUp},
	{"40 scripts of 40 MB", "one-node", senders(40, 1, func() []any { return []any{"EVAL", hungryScript, 1, noise(8)} })},
	{"Stalled REST uploads", "one-node", stallUploads},
	{"Unread replies", "three-node", leaveRepliesUnread},
}

// measureMemory runs each strain once, on a new cluster.
func measureMemory(b *bench, parent *sandbox) ([]table, error) {
	t := table{Title: "Resident memory of the largest node, MiB", Columns: []string{"Peak", "Budget"}}
	for _, load := range strains {
		name := load.name + ", " + load.topology
		if !b.loads.MatchString(name) {
			continue
		}
		log.Printf("memory: %s", name)
		peak, err := load.peakMiB(b, parent)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		t.add(name, 0, peak)
		t.add(name, 1, budgetMiB)
	}
	return []table{t}, nil
}

func (load strain) peakMiB(b *bench, parent *sandbox) (float64, error) {
	s, err := newSandbox(parent.ctx)
	if err != nil {
		return 0, err
	}
	defer s.close()
	m, err := b.startMeridian(s, load.topology)
	if err != nil {
		return 0, err
	}
	if err := load.run(b, s, m); err != nil {
		return 0, err
	}
	return m.peakMemoryMiB()
}

// noise returns bytes that do not compress.
func noise(size int) []byte {
	bytes := make([]byte, size)
	rand.Read(bytes)
	return bytes
}

// writers sends commands that write random elements to new keys.
func writers(count, block int, command string, elements, size int) strainer {
	return senders(count, block, func() []any {
		words, all := []any{command, fmt.Sprintf("%x", noise(8))}, noise(elements*size)
		for at := range elements {
			words = append(words, all[at*size:][:size])
		}
		return words
	})
}

// senders spreads clients over the nodes. A block of several commands is one MULTI.
func senders(count, block int, command func() []any) strainer {
	return func(b *bench, s *sandbox, m *meridian) error {
		var running sync.WaitGroup
		var sent, failed atomic.Int64
		end := time.Now().Add(b.duration)
		for n := range count {
			running.Add(1)
			go func() {
				defer running.Done()
				client := connectRESP([]string{m.Nodes[n%len(m.Nodes)].Resp}, "")[0]
				defer client.Close()
				send := client.Pipelined
				if block > 1 {
					send = client.TxPipelined
				}
				for time.Now().Before(end) && s.ctx.Err() == nil {
					_, err := send(s.ctx, func(queue redis.Pipeliner) error {
						for range block {
							queue.Do(s.ctx, command()...)
						}
						return nil
					})
					sent.Add(1)
					if err != nil && failed.Add(1) == 1 {
						log.Printf("the first failure: %v", err)
					}
				}
			}()
		}
		running.Wait()
		log.Printf("%d of %d requests failed", failed.Load(), sent.Load())
		return s.ctx.Err()
	}
}

func writeOverGRPC(b *bench, s *sandbox, m *meridian) error {
	_, err := b.meridianBench(s, m, "--protocol", "grpc", "--clients", "30", "--gets", "0", "--value-bytes", "4000000")
	return err
}

// catchUp writes while a node is down, and gives it three rounds' time after its return.
func catchUp(b *bench, s *sandbox, m *meridian) error {
	name := m.Nodes[2].Name
	if _, err := s.output(b.binary, "dev", "kill", name, "--data", m.dir); err != nil {
		return err
	}
	if err := fill(s.ctx, connectRESP(m.addresses()[:2], ""), 80_000, 4000); err != nil {
		return err
	}
	if _, err := s.output(b.binary, "dev", "start", name, "--data", m.dir); err != nil {
		return err
	}
	s.wait(3 * b.duration)
	return b.readStatus(s, m)
}

func stallUploads(b *bench, s *sandbox, m *meridian) error {
	if _, err := s.output(b.binary, "table", "create", "redis.lww", "--policy", "lww", "--data", m.dir); err != nil {
		return err
	}
	address := m.Nodes[0].Rest
	head := "PUT /v1/kv/redis/lww/key HTTP/1.1\r\nHost: " + address + "\r\nContent-Length: " + strconv.Itoa(1<<20) + "\r\n\r\n"
	return b.sendAndStall(s, address, slices.Concat([]byte(head), noise(100_000)))
}

func leaveRepliesUnread(b *bench, s *sandbox, m *meridian) error {
	if err := fill(s.ctx, connectRESP(m.addresses(), ""), 1, 1<<20); err != nil {
		return err
	}
	return b.sendAndStall(s, m.Nodes[0].Resp, []byte(strings.Repeat("GET "+keyName(0)+"\r\n", 8)))
}

// sendAndStall opens connections that send one message and never read. The node may close them.
func (b *bench) sendAndStall(s *sandbox, address string, message []byte) error {
	for range slowClients {
		connection, err := new(net.Dialer).DialContext(s.ctx, "tcp", address)
		if err != nil {
			return err
		}
		defer connection.Close()
		go connection.Write(message)
	}
	s.wait(b.duration)
	return s.ctx.Err()
}
