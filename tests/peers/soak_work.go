package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"math/rand"
	"slices"
	"sort"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	sdk "meridian.example/meridian"
	pb "meridian.example/meridian/meridianpb"
)

const (
	soakTable = "redis.soak"
	// loadBatch is the number of keys in a request of the load.
	loadBatch = 100
	// expiringFactor makes expiring values larger, so that their leak would stand out from compaction.
	expiringFactor = 10
	// trackedWrites is about how many writes of a run are checked, and as many loaded keys at most.
	trackedWrites = 100_000
	// patience is how long the load and the final check repeat a failing request.
	patience = 5 * time.Minute
)

// A workload sends the soak suite's requests through the Go SDK.
type workload struct {
	options   soakOptions
	endpoints []string
	client    *sdk.Client
	table     *sdk.Table
	writers   []*writer
	tally     tally
	// trackEvery is the distance between the key numbers that are checked.
	trackEvery int
}

// A writer is the only client of its keys, so it knows what each must hold. It deletes its oldest key
// and inserts a new one in turn: the live data stays constant, and nothing overwrites a tombstone.
type writer struct {
	*workload
	id     int
	random *rand.Rand
	// The keys numbered from oldest up to next are live.
	oldest, next, expiring int
	isInsertDue            bool
	version                uint64
	ledger                 ledger
}

func newWorkload(ctx context.Context, cluster *meridian, options soakOptions) (*workload, error) {
	var endpoints []string
	for _, node := range cluster.Nodes {
		endpoints = append(endpoints, node.Grpc)
	}
	client, err := sdk.Connect(ctx, sdk.Config{Endpoints: endpoints})
	if err != nil {
		return nil, err
	}
	requests := options.rate * int(options.duration.Seconds())
	w := &workload{options: options, endpoints: endpoints, client: client, table: client.Table(soakTable)}
	w.trackEvery = max(1, requests/trackedWrites, options.keys/(2*trackedWrites))
	for id := range clients {
		keys := (options.keys + clients - 1 - id) / clients
		w.writers = append(w.writers, &writer{workload: w, id: id, next: keys, random: rand.New(rand.NewSource(int64(id)))})
	}
	return w, nil
}

func (w *writer) key(n int) string {
	return keyName(n*clients + w.id)
}

// value returns incompressible bytes that start with a version.
func (w *writer) value(version uint64, size int) []byte {
	value := make([]byte, max(size, 8))
	w.random.Read(value)
	binary.BigEndian.PutUint64(value, version)
	return value
}

func versionIn(value []byte) uint64 {
	if len(value) < 8 {
		return damaged
	}
	return binary.BigEndian.Uint64(value)
}

// eachWriter runs body for all writers at once, logs the progress, and stops at the first error.
func (w *workload) eachWriter(parent context.Context, phase string, total int, body func(context.Context, *writer, *atomic.Int64) error) error {
	ctx, stop := context.WithCancelCause(parent)
	defer stop(nil)
	var done atomic.Int64
	start := time.Now()
	report := func() {
		log.Printf("soak: %s %d of %d keys in %v", phase, done.Load(), total, time.Since(start).Round(time.Second))
	}
	go func() {
		for ticks := time.Tick(10 * time.Second); ; report() {
			select {
			case <-ctx.Done():
				return
			case <-ticks:
			}
		}
	}()
	eachClient(func(client int, _ *rand.Rand) {
		if err := body(ctx, w.writers[client], &done); err != nil {
			stop(err)
		}
	})
	report()
	return context.Cause(ctx)
}

// insist repeats a request, because a node may be overloaded or still recovering.
func insist(ctx context.Context, request func() error) error {
	for start := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		if err := request(); err == nil || ctx.Err() != nil || time.Since(start) > patience {
			return err
		}
	}
}

// slotOrder returns the numbers of the keys in the order of their hash slots, which is that of storage.
func slotOrder(keys int) []int32 {
	slots := make([][]int32, 16384)
	for n := range keys {
		var crc uint16
		for _, b := range []byte(keyName(n)) {
			crc ^= uint16(b) << 8
			for range 8 {
				crc = crc<<1 ^ crc>>15*0x1021
			}
		}
		slot := int(crc) % len(slots)
		slots[slot] = append(slots[slot], int32(n))
	}
	return slices.Concat(slots...)
}

// load writes the keys through the generated stub. The SDK would give each a write id, and the
// receipts of those would then dominate the first minutes of the run. The keys go in storage order,
// so that compaction does not rewrite them at every level.
func (w *workload) load(ctx context.Context) error {
	var nodes []pb.KvClient
	for _, endpoint := range w.endpoints {
		connection, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			return err
		}
		defer connection.Close()
		nodes = append(nodes, pb.NewKvClient(connection))
	}
	order := slotOrder(w.options.keys)
	var taken atomic.Int64
	take := func() int { return int(taken.Add(loadBatch)) - loadBatch }
	return w.eachWriter(ctx, "loaded", w.options.keys, func(ctx context.Context, w *writer, done *atomic.Int64) error {
		for n := 0; n < w.next; n += w.trackEvery {
			w.ledger.record(w.key(n), write{version: loaded}, nil)
		}
		for first := take(); first < len(order); first = take() {
			var writes []*pb.Write
			for _, n := range order[first:min(first+loadBatch, len(order))] {
				writes = append(writes, &pb.Write{Key: []byte(keyName(int(n))), Value: w.value(loaded, valueBytes)})
			}
			if err := insist(ctx, func() error { return loadInto(ctx, nodes[w.id%len(nodes)], writes) }); err != nil {
				return fmt.Errorf("loading: %w", err)
			}
			done.Add(int64(len(writes)))
		}
		return nil
	})
}

func loadInto(ctx context.Context, node pb.KvClient, writes []*pb.Write) error {
	request := &pb.BatchRequest{Table: soakTable, Items: writes, Consistency: pb.Consistency_CONSISTENCY_LOCAL_QUORUM}
	reply, err := node.Batch(ctx, request)
	for _, result := range reply.GetResults() {
		if result.GetOk() == nil {
			return fmt.Errorf("a write failed: %v", result.GetError())
		}
	}
	return err
}

// resume finds the live keys of an earlier run, and reads what the tracked ones hold.
func (w *workload) resume(ctx context.Context) error {
	table := w.table.At(sdk.All)
	return w.eachWriter(ctx, "resumed", w.options.keys, func(ctx context.Context, w *writer, done *atomic.Int64) (err error) {
		versionOf := func(n int) (version uint64) {
			err = cmp.Or(err, insist(ctx, func() error {
				row, err := table.Get(ctx, w.key(n))
				if version = absent; err == nil && len(row.Values) > 0 {
					version = versionIn(row.Values[0].Data)
				}
				return err
			}))
			return version
		}
		last := w.next - 1
		if versionOf(last) == absent {
			return cmp.Or(err, fmt.Errorf("-soak-data lacks the key %s; remove that folder", w.key(last)))
		}
		w.oldest = sort.Search(last, func(n int) bool { return versionOf(n) != absent })
		w.next = last + sort.Search(last+2, func(n int) bool { return versionOf(last+n) == absent })
		// Neither versions nor expiring keys may repeat those of the earlier run.
		w.version, w.expiring = uint64(time.Now().UnixMicro()), int(time.Now().UnixMilli())
		for n := 0; n < w.next && err == nil; n += w.trackEvery {
			w.ledger.record(w.key(n), write{version: versionOf(n)}, nil)
			done.Add(int64(w.trackEvery))
		}
		return err
	})
}

// run sends requests at the offered rate until ctx ends. A writer that falls behind does not catch up.
func (w *workload) run(ctx context.Context) {
	pause := max(time.Second*time.Duration(clients)/time.Duration(w.options.rate), time.Microsecond)
	eachClient(func(client int, _ *rand.Rand) {
		time.Sleep(pause * time.Duration(client) / time.Duration(clients))
		for ticks := time.Tick(pause); ctx.Err() == nil; <-ticks {
			sent := time.Now()
			// The end of the run must not turn a request into a failure.
			err := w.writers[client].request(context.WithoutCancel(ctx))
			w.tally.addRequest(time.Since(sent), err)
		}
	})
}

func (w *writer) request(ctx context.Context) error {
	live := w.oldest + w.random.Intn(w.next-w.oldest)
	switch choice := w.random.Intn(100); {
	case choice < 15:
		_, err := w.table.Get(ctx, w.key(live))
		return err
	case choice < 20:
		return w.check(ctx, w.table, w.ledger.pick(w.random))
	case choice < 45:
		return w.put(ctx, w.key(live), live, 0)
	case choice < 70:
		w.expiring++
		return w.put(ctx, "expiring-"+w.key(w.expiring), w.expiring, w.options.ttl)
	case w.isInsertDue:
		w.next, w.isInsertDue = w.next+1, false
		return w.put(ctx, w.key(w.next-1), w.next-1, 0)
	default:
		n := w.oldest
		w.oldest, w.isInsertDue = n+1, true
		err := w.table.Delete(ctx, w.key(n))
		w.track(w.key(n), n, write{version: absent}, err)
		return err
	}
}

func (w *writer) put(ctx context.Context, key string, n int, ttl time.Duration) error {
	var options []sdk.WriteOption
	size := valueBytes
	if ttl > 0 {
		options, size = append(options, sdk.TTL(ttl)), expiringFactor*valueBytes
	} else if w.options.policy == string(sdk.Siblings) {
		row, err := w.table.Get(ctx, key)
		if err != nil {
			return err
		}
		options = append(options, sdk.Replacing(row.Context))
	}
	w.version++
	next, sent := write{version: loaded + w.version}, time.Now()
	err := w.table.Put(ctx, key, w.value(next.version, size), options...)
	if ttl > 0 {
		next.livesUntil, next.goneAfter = sent.Add(ttl), time.Now().Add(ttl)
	}
	w.track(key, n, next, err)
	return err
}

func (w *writer) track(key string, n int, next write, err error) {
	if n%w.trackEvery == 0 && (err == nil || errors.Is(err, sdk.ErrOutcomeUnknown)) {
		w.ledger.record(key, next, err)
	}
}

// check reads a tracked key, and counts a wrong answer. It returns only the error of the request.
func (w *writer) check(ctx context.Context, table *sdk.Table, key string) error {
	answer := reading{began: time.Now()}
	row, err := table.Get(ctx, key)
	if err != nil {
		return err
	}
	answer.ended = time.Now()
	for _, value := range row.Values {
		answer.versions = append(answer.versions, versionIn(value.Data))
	}
	w.tally.addCheck(key, w.ledger.keys[key], answer)
	return nil
}

// verify reads every tracked key from all replicas.
func (w *workload) verify(ctx context.Context) error {
	total, table := 0, w.table.At(sdk.All)
	for _, writer := range w.writers {
		total += len(writer.ledger.order)
	}
	return w.eachWriter(ctx, "checked", total, func(ctx context.Context, w *writer, done *atomic.Int64) error {
		for _, key := range w.ledger.order {
			if err := insist(ctx, func() error { return w.check(ctx, table, key) }); err != nil {
				return fmt.Errorf("checking %s: %w", key, err)
			}
			done.Add(1)
		}
		return nil
	})
}
