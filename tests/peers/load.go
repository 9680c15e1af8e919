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

const (
	clients    = 48
	valueBytes = 100
	zipfSkew   = 1.01
)

// A store is the client side of a cluster. The same generator drives each kind.
type store interface {
	put(ctx context.Context, client int, key string, value []byte) error
	get(ctx context.Context, client int, key string) ([]byte, error)
}

// A respStore spreads its clients evenly over the nodes.
type respStore []*redis.Client

// connectRESP connects to a table, or to database 0 if the name is empty.
func connectRESP(addresses []string, table string) respStore {
	var nodes respStore
	for _, address := range addresses {
		options := &redis.Options{Addr: address, PoolSize: clients, MaxRetries: -1, ReadTimeout: time.Minute}
		if table != "" {
			options.OnConnect = func(ctx context.Context, connection *redis.Conn) error {
				return connection.Process(ctx, redis.NewCmd(ctx, "SELECT", table))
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
	failures             int
}

// runLoad runs a closed loop on filled keys with a Zipf distribution.
func runLoad(ctx context.Context, target store, keys, readPercent int, duration time.Duration) (result, error) {
	var (
		mutex     sync.Mutex
		latencies []time.Duration
		failures  int
		lastError error
	)
	start := time.Now()
	eachClient(func(client int, random *rand.Rand) {
		popular := rand.NewZipf(random, zipfSkew, 1, uint64(keys-1))
		value := make([]byte, valueBytes)
		for time.Since(start) < duration && ctx.Err() == nil {
			key, sent := keyName(int(popular.Uint64())), time.Now()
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
	return result{float64(len(latencies)) / elapsed, p99.Seconds() * 1000, failures}, ctx.Err()
}
