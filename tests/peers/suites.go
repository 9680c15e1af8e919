package main

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"log"
	"net"
	"slices"
	"strconv"
	"time"
)

// flatMinutes is how long Cassandra's rate must stay within flatGain of its earlier best.
const (
	flatMinutes = 3
	flatGain    = 1.03
)

// countingScript is what a rate limiter runs.
const countingScript = "local n = redis.call('INCR', KEYS[1]) return n <= 100 and 1 or 0"

// compareNode measures one node, Kvrocks and Redis with redis-benchmark.
func compareNode(b *bench, s *sandbox) ([]table, error) {
	addresses, err := b.startNodeAndPeers(s, startKvrocks, startRedis)
	if err != nil {
		return nil, err
	}
	t := table{Title: "One node, requests/s", Columns: []string{"Meridian", "Kvrocks", "Redis"}}
	for round := range b.rounds {
		for _, run := range []struct{ depth, requests int }{{1, b.requests}, {16, 3 * b.requests}} {
			log.Printf("one node: round %d, pipeline depth %d", round+1, run.depth)
			for _, command := range []string{"SET", "GET", "INCR", "SADD", "HSET", "LPUSH", "LPOP", "EVAL"} {
				for column, address := range addresses {
					rate, err := b.redisBenchmark(s, address, command, run.depth, run.requests)
					if err != nil {
						return nil, err
					}
					t.add(fmt.Sprintf("%s -P %d", command, run.depth), column, rate)
				}
			}
		}
	}
	return []table{t}, nil
}

func (b *bench) redisBenchmark(s *sandbox, address, command string, depth, requests int) (float64, error) {
	load := []string{"-t", command}
	if command == "EVAL" {
		load = []string{"EVAL", countingScript, "1", "limit:__rand_int__"}
	}
	return b.redisLoad(s, address, depth, requests, load...)
}

// redisLoad runs redis-benchmark with these last arguments, and returns the requests per second.
func (b *bench) redisLoad(s *sandbox, address string, depth, requests int, load ...string) (float64, error) {
	host, port, _ := net.SplitHostPort(address)
	args := []string{"-h", host, "-p", port, "--csv", "-c", strconv.Itoa(clients), "-d", strconv.Itoa(valueBytes),
		"-r", strconv.Itoa(b.keys), "-P", strconv.Itoa(depth), "-n", strconv.Itoa(requests)}
	text, err := s.output("redis-benchmark", append(args, load...)...)
	if err != nil {
		return 0, err
	}
	records, err := csv.NewReader(bytes.NewReader(text)).ReadAll()
	if err != nil || len(records) != 2 || len(records[1]) < 2 {
		return 0, fmt.Errorf("unexpected output of redis-benchmark: %q", text)
	}
	return strconv.ParseFloat(records[1][1], 64)
}

// meridianBench runs `meridian bench` and returns the successful requests per second.
func (b *bench) meridianBench(s *sandbox, m *meridian, args ...string) (float64, error) {
	args = append([]string{"bench", "--json", "--data", m.dir, "--duration", fmt.Sprint(b.duration.Milliseconds(), "ms")}, args...)
	// With one seed, every run would ask for the same keys and find them in the cache.
	b.runs++
	args = append(args, "--seed", strconv.Itoa(b.runs))
	// The command exits with an error if any request failed, and still prints its report.
	text, failed := s.output(b.binary, args...)
	var report struct {
		PerSecond float64 `json:"requests_per_second"`
	}
	if err := json.Unmarshal(text, &report); err != nil || report.PerSecond == 0 {
		return 0, fmt.Errorf("meridian bench reported no rate: %s (%v)", text, failed)
	}
	return report.PerSecond, nil
}

// measureGrowth compares a node with another that has ten times the keys.
func measureGrowth(b *bench, s *sandbox) ([]table, error) {
	sizes := []string{strconv.Itoa(30 * b.keys), strconv.Itoa(3 * b.keys)}
	t := table{Title: "One node with uniform keys", Columns: []string{sizes[0] + " keys", sizes[1] + " keys"}}
	var nodes []*meridian
	for _, keys := range sizes {
		log.Printf("growth: writing %s keys", keys)
		node, err := b.startMeridian(s, "one-node")
		if err == nil {
			_, err = b.meridianBench(s, node, "--keys", keys, "--fill", "--pipeline", "16")
		}
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, node)
	}
	for round := range b.rounds {
		log.Printf("growth: round %d", round+1)
		for _, run := range []struct{ command, reads string }{{"SET", "0"}, {"GET", "100"}} {
			for column, node := range nodes {
				rate, err := b.meridianBench(s, node, "--keys", sizes[column], "--gets", run.reads, "--pipeline", "16")
				if err != nil {
					return nil, err
				}
				t.add(run.command+" -P 16, µs", column, 1e6/rate)
			}
		}
	}
	for column, node := range nodes {
		memory, err := node.peakMemoryMiB()
		if err != nil {
			return nil, err
		}
		t.add("Peak memory, MiB", column, memory)
	}
	return []table{t}, nil
}

// measureOverload offers three nodes twice the rate that they sustain.
func measureOverload(b *bench, s *sandbox) ([]table, error) {
	cluster, err := b.startMeridian(s, "three-node")
	if err != nil {
		return nil, err
	}
	t := table{Title: "Three nodes, 50 % reads", Columns: []string{"Twice the load", "Peak"}}
	keys := strconv.Itoa(b.keys)
	for round := range b.rounds {
		log.Printf("overload: round %d", round+1)
		peak, err := b.meridianBench(s, cluster, "--keys", keys, "--clients", "200")
		if err != nil {
			return nil, err
		}
		// Enough connections that the server, not the generator, limits the requests in flight.
		goodput, err := b.meridianBench(s, cluster, "--keys", keys, "--clients", "6000", "--rate", strconv.Itoa(int(2*peak)))
		if err != nil {
			return nil, err
		}
		t.add("Successful requests/s", 0, goodput)
		t.add("Successful requests/s", 1, peak)
	}
	return []table{t}, nil
}

// compareCluster measures three nodes of Meridian and of Cassandra at LOCAL_QUORUM.
func compareCluster(b *bench, s *sandbox) ([]table, error) {
	addresses, err := startCassandra(s)
	if err != nil {
		return nil, err
	}
	cassandra, err := connectCQL(addresses)
	if err != nil {
		return nil, err
	}
	defer cassandra.session.Close()
	if err := b.warmUp(s, cassandra); err != nil {
		return nil, err
	}
	cluster, err := b.startMeridian(s, "three-node")
	if err != nil {
		return nil, err
	}
	if _, err := s.output(b.binary, "table", "create", "redis.lww", "--policy", "lww", "--data", cluster.dir); err != nil {
		return nil, err
	}
	var tables []table
	for _, subject := range []struct{ title, table string }{{"database 0", ""}, {"an lww table", "redis.lww"}} {
		nodes := connectRESP(cluster.addresses(), subject.table)
		if err := fill(s.ctx, nodes, b.keys, valueBytes); err != nil {
			return nil, err
		}
		t := table{Title: "Three nodes at LOCAL_QUORUM, " + subject.title, Columns: []string{"Meridian", "Cassandra"}}
		if err := b.interleave(s, &t, nodes, cassandra); err != nil {
			return nil, err
		}
		tables = append(tables, t)
	}
	return tables, nil
}

func (b *bench) interleave(s *sandbox, t *table, stores ...store) error {
	for round := range b.rounds {
		log.Printf("%s: round %d", t.Title, round+1)
		for _, reads := range []int{50, 95} {
			for column, target := range stores {
				done, err := runLoad(s.ctx, target, zipfKeys(b.keys), reads, b.duration)
				if err != nil {
					return err
				}
				t.add(fmt.Sprintf("%d %% reads, requests/s", reads), column, done.perSecond)
				t.add(fmt.Sprintf("%d %% reads, p99 ms", reads), column, done.p99Millis)
				t.add(fmt.Sprintf("%d %% reads, failures", reads), column, float64(done.failures))
			}
		}
	}
	return nil
}

// warmUp loads Cassandra until the JIT compiler has stopped raising its rate.
func (b *bench) warmUp(s *sandbox, cassandra store) error {
	if err := fill(s.ctx, cassandra, b.keys, valueBytes); err != nil {
		return err
	}
	var rates []float64
	for left := b.warmup; left > 0; left -= time.Minute {
		done, err := runLoad(s.ctx, cassandra, zipfKeys(b.keys), 70, min(left, time.Minute))
		if err != nil {
			return err
		}
		rates = append(rates, done.perSecond)
		log.Printf("warming Cassandra up: %.0f requests/s in minute %d", done.perSecond, len(rates))
		if isFlat(rates) {
			return nil
		}
	}
	log.Print("warning: Cassandra's rate was not flat at the end of -warmup, so the ratios flatter Meridian")
	return nil
}

func isFlat(rates []float64) bool {
	earlier := len(rates) - flatMinutes
	return earlier > 0 && slices.Max(rates[earlier:]) <= flatGain*slices.Max(rates[:earlier])
}
