package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"sync"
	"time"
)

const twoRegions = `name = "two-regions"
replication = { us = 3, eu = 3 }
links = [{ between = ["us", "eu"], latency_ms = 40, jitter_ms = 0, loss_percent = 0.0 }]
[[datacenters]]
name = "us"
nodes = [{ name = "us-1", rack = "a" }, { name = "us-2", rack = "b" }, { name = "us-3", rack = "c" }]
[[datacenters]]
name = "eu"
nodes = [{ name = "eu-1", rack = "a" }, { name = "eu-2", rack = "b" }, { name = "eu-3", rack = "c" }]
`

const (
	wanWritesPerSecond = 300
	wanWriters         = 12
	// Anti-entropy needs this long to slow down to its idle rate.
	wanSettleTime = 20 * time.Second
)

// A wanLoad writes new keys with one kind of value.
type wanLoad struct {
	name, table string
	value       func() []byte
	// partitioned loads run while the link is cut, and cross afterwards.
	partitioned bool
}

// A wanMeter counts the bytes that the proxies of a development cluster pass between its datacenters.
type wanMeter struct {
	*bench
	box     *sandbox
	cluster *meridian
}

// measureWAN reports the TCP payload in both directions between two datacenters of three nodes.
func measureWAN(b *bench, s *sandbox) ([]table, error) {
	m, err := b.startTopology(s, twoRegions, append([]string{"--wan"}, b.settings...)...)
	if err != nil {
		return nil, err
	}
	w, t := wanMeter{b, s, m}, table{Title: "Bytes between two datacenters", Columns: []string{"Meridian"}}
	if err := b.commands(s, m, "table create redis.lww --policy lww"); err != nil {
		return nil, err
	}
	log.Print("measuring the idle cluster")
	s.wait(wanSettleTime)
	for range b.rounds {
		bytes, err := w.count(func() error { s.wait(b.duration); return nil })
		if err != nil {
			return nil, err
		}
		t.add("idle, per second", 0, bytes/b.duration.Seconds())
	}
	for round := range b.rounds {
		for _, load := range []wanLoad{
			{"lww, 100 random bytes", "redis.lww", randomValue(100), false},
			{"typed, 100 random bytes", "", randomValue(100), false},
			{"lww, 1,000 random bytes", "redis.lww", randomValue(1000), false},
			{"lww, 1,000 bytes of JSON", "redis.lww", jsonValue, false},
			{"lww, 1,000 random bytes, after a partition", "redis.lww", randomValue(1000), true},
		} {
			log.Printf("%s: round %d of %d", load.name, round+1, b.rounds)
			each := max(int(b.duration.Seconds()*wanWritesPerSecond/wanWriters), 1)
			bytes, err := w.count(func() error { return w.write(load, each) })
			if err != nil {
				return nil, fmt.Errorf("%s: %w", load.name, err)
			}
			t.add(load.name+", per write", 0, bytes/float64(each*wanWriters))
		}
	}
	return []table{t}, nil
}

func (w wanMeter) passed() (sum float64, err error) {
	err = w.readStatus(w.box, w.cluster)
	for _, link := range w.cluster.Links {
		sum += link.PassedBytes
	}
	return sum, err
}

func (w wanMeter) count(work func() error) (float64, error) {
	before, err := w.passed()
	if err != nil {
		return 0, err
	}
	if err := work(); err != nil {
		return 0, err
	}
	after, err := w.passed()
	return after - before, err
}

// write sends so many writes from each client, and waits until the other datacenter has them.
func (w wanMeter) write(load wanLoad, each int) error {
	if load.partitioned {
		if err := w.commands(w.box, w.cluster, "dev partition us eu --wait"); err != nil {
			return err
		}
	}
	target := connectRESP(w.cluster.addresses()[:3], load.table)
	pace := time.NewTicker(time.Second / wanWritesPerSecond)
	defer pace.Stop()
	var writers sync.WaitGroup
	failures := make([]error, wanWriters)
	for client := range wanWriters {
		writers.Add(1)
		go func() {
			defer writers.Done()
			for n := 0; n < each && failures[client] == nil; n++ {
				<-pace.C
				failures[client] = target.put(w.box.ctx, client, fmt.Sprintf("%016x", rand.Uint64()), load.value())
			}
		}()
	}
	writers.Wait()
	return errors.Join(append(failures, w.commands(w.box, w.cluster, "dev heal", "lag wait --wait-timeout 5m"))...)
}

func randomValue(size int) func() []byte {
	return func() []byte {
		value := make([]byte, size)
		for n := range value {
			value[n] = byte(rand.Uint32())
		}
		return value
	}
}

// jsonValue returns the first 1,000 bytes of a list of order lines.
func jsonValue() []byte {
	lines := make([]map[string]any, 20)
	for n := range lines {
		lines[n] = map[string]any{"sku": fmt.Sprintf("%016x", rand.Uint64()), "quantity": rand.IntN(9), "price_cents": rand.IntN(9999)}
	}
	// Maps of strings and integers always encode.
	text, _ := json.Marshal(lines)
	return text[:1000]
}
