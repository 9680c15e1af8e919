package main

import (
	"context"
	"fmt"
	"math/rand"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

const zipfSkew = 1.01

// Options set these before the first suite starts.
var (
	clients    = 50
	valueBytes = 100
)

// A store is the client side of a cluster. The same generator drives each kind.
type store interface {
	put(ctx context.Context, client int, key string, value []byte) error
	get(ctx context.Context, client int, key string) ([]byte, error)
}

// A respStore spreads its clients evenly over the nodes.
type respStore []*redis.Client

// connectRESP connects to a table, or to database 0 if the name is empty. The connections to a
// named table then send the setup command, if any.
func connectRESP(addresses []string, table string, setup ...any) respStore {
	var nodes respStore
	for _, address := range addresses {
		options := &redis.Options{Addr: address, PoolSize: clients, MaxRetries: -1, ReadTimeout: time.Minute}
		if table != "" {
			options.OnConnect = func(ctx context.Context, connection *redis.Conn) error {
				if err := connection.Do(ctx, "SELECT", table).Err(); err != nil || setup == nil {
					return err
				}
				return connection.Do(ctx, setup...).Err()
			}
		}
		nodes = append(nodes, redis.NewClient(options))
	}
	return nodes
}

func (r respStore) put(ctx context.Context, client int, key string, value []byte) error {
	return r[client%len(r)].Set(ctx, key, value, 0).Err()
}

func (r respStore) get(ctx context.Context, client int, key string) ([]byte, error) {
	return r[client%len(r)].Get(ctx, key).Bytes()
}

// A waitingStore has one replica of Redis acknowledge each write, within the same round trip.
type waitingStore struct{ respStore }

func (w waitingStore) put(ctx context.Context, _ int, key string, value []byte) error {
	queue := w.respStore[0].Pipeline()
	queue.Set(ctx, key, value, 0)
	queue.Do(ctx, "WAIT", 1, 0)
	_, err := queue.Exec(ctx)
	return err
}

// A siblingsStore sends the context of a key's previous write, because every plain SET adds a sibling.
type siblingsStore struct {
	respStore
	// lastWrites maps each key to a *lastWrite.
	lastWrites sync.Map
}

type lastWrite struct {
	sync.Mutex
	context string
}

func (s *siblingsStore) put(ctx context.Context, client int, key string, value []byte) error {
	entry, _ := s.lastWrites.LoadOrStore(key, new(lastWrite))
	last := entry.(*lastWrite)
	last.Lock()
	defer last.Unlock()
	words := []any{"MERIDIAN.SET", key, value}
	if last.context != "" {
		words = append(words, "CTX", last.context)
	}
	next, err := s.respStore[client%len(s.respStore)].Do(ctx, words...).Text()
	if err == nil {
		last.context = next
	}
	return err
}

// A distribution creates one client's source of key numbers.
type distribution func(*rand.Rand) func() uint64

func zipfKeys(keys int) distribution {
	return func(random *rand.Rand) func() uint64 { return rand.NewZipf(random, zipfSkew, 1, uint64(keys-1)).Uint64 }
}

// uniformKeys ignores the client's seed, with which every round would repeat the same cached keys.
func uniformKeys(keys int) distribution {
	return func(*rand.Rand) func() uint64 { return func() uint64 { return uint64(rand.Intn(keys)) } }
}

func keyName(n int) string {
	return "key:" + strconv.Itoa(n)
}

// eachClient runs body once per client, concurrently.
func eachClient(body func(client int, random *rand.Rand)) {
	var running sync.WaitGroup
	for client := range clients {
		running.Add(1)
		go func() {
			defer running.Done()
			body(client, rand.New(rand.NewSource(int64(client))))
		}()
	}
	running.Wait()
}

// fill writes every key once. A cold server may time out, so each write gets several attempts.
func fill(parent context.Context, target store, keys, size int) error {
	ctx, fail := context.WithCancelCause(parent)
	defer fail(nil)
	eachClient(func(client int, random *rand.Rand) {
		value := make([]byte, size)
		for n := client; n < keys && ctx.Err() == nil; n += clients {
			random.Read(value)
			err := target.put(ctx, client, keyName(n), value)
			for attempt := 0; err != nil && attempt < 10 && ctx.Err() == nil; attempt++ {
				time.Sleep(time.Second)
				err = target.put(ctx, client, keyName(n), value)
			}
			if err != nil {
				fail(fmt.Errorf("writing %s: %w", keyName(n), err))
			}
		}
	})
	return context.Cause(ctx)
}

// A result describes a round. Failed requests count in neither rate nor latency.
type result struct {
	perSecond, p99Millis float64
	successes, failures  int
	lastError            error
}

// runLoad runs a closed loop on filled keys.
func runLoad(ctx context.Context, target store, keys distribution, readPercent int, duration time.Duration) (result, error) {
	var (
		mutex     sync.Mutex
		latencies []time.Duration
		failures  int
		lastError error
	)
	start := time.Now()
	eachClient(func(client int, random *rand.Rand) {
		nextKey := keys(random)
		value := make([]byte, valueBytes)
		for time.Since(start) < duration && ctx.Err() == nil {
			key, sent := keyName(int(nextKey())), time.Now()
			var err error
			if random.Intn(100) < readPercent {
				var found []byte
				if found, err = target.get(ctx, client, key); err == nil && len(found) != valueBytes {
					err = fmt.Errorf("%s has %d bytes", key, len(found))
				}
			} else {
				random.Read(value)
				err = target.put(ctx, client, key, value)
			}
			latency := time.Since(sent)
			mutex.Lock()
			if err == nil {
				latencies = append(latencies, latency)
			} else {
				failures, lastError = failures+1, err
			}
			mutex.Unlock()
		}
	})
	elapsed := time.Since(start).Seconds()
	if len(latencies) == 0 {
		return result{}, fmt.Errorf("no request succeeded: %w", lastError)
	}
	slices.Sort(latencies)
	p99 := latencies[len(latencies)*99/100]
	return result{float64(len(latencies)) / elapsed, p99.Seconds() * 1000, len(latencies), failures, lastError}, ctx.Err()
}
