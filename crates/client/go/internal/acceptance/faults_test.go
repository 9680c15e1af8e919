package acceptance

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"meridian.example/meridian"
	pb "meridian.example/meridian/meridianpb"
)

func (c *cluster) testFaults(t *testing.T) {
	cases, admin := readCases(t, conformance+"faults.json"), c.client(t, "us-1")
	for _, tc := range cases {
		must(admin.CreateTable(t.Context(), "faults."+tc.Name, meridian.TableOptions{Policy: tc.Policy, SortKey: tc.SortKey}))(t)
	}
	for _, tc := range cases {
		if !t.Run(tc.Name, func(t *testing.T) { c.runFaults(t, tc) }) {
			return // The case has not ended its faults.
		}
	}
}

func (c *cluster) awaitHealth(t *testing.T, table string) {
	for _, node := range c.Nodes {
		eventually(t, node.Name+" is healthy", func() bool {
			response, err := http.Get("http://" + node.REST + "/health/ready")
			if err != nil {
				return false
			}
			response.Body.Close()
			client, err := connect(t, meridian.Config{Endpoints: []string{node.GRPC}, DisableDiscovery: true, Timeout: 5 * time.Second})
			if err != nil {
				return false
			}
			defer client.Close()
			return response.StatusCode == http.StatusOK && errorOf(client.Table(table).At(meridian.All).Get(t.Context(), "k")) == nil
		})
	}
}

// A recorder collects what other goroutines report.
type recorder[T any] struct {
	mu    sync.Mutex
	items []T
}

func (r *recorder[T]) add(item T) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.items = append(r.items, item)
}

func (r *recorder[T]) all() []T {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]T{}, r.items...)
}

func (c *cluster) runFaults(t *testing.T, tc testCase) {
	name := "faults." + tc.Name
	c.awaitHealth(t, name)
	var moves recorder[string]
	var isOpen atomic.Bool
	client, err := connect(t, meridian.Config{
		Endpoints:        each(tc.Client.Endpoints, func(name string) string { return c.endpoint(t, name, &isOpen) }),
		Datacenter:       tc.Client.Datacenter,
		Failover:         tc.Client.Failover,
		DisableDiscovery: tc.Client.Discover != nil && !*tc.Client.Discover,
		Timeout:          time.Duration(tc.Client.TimeoutMs) * time.Millisecond,
		ConnectTimeout:   5 * time.Second,
		OnMove:           func(_, to string) { moves.add(to) },
	})
	if err != nil {
		tc.Steps[0].checkError(t, err)
		return
	}
	ctx, table := patiently(t), client.Table(name)
	if tc.Client.Session {
		table = client.Session().Table(name)
	}
	var r runner
	var watch *meridian.Watch
	delivered := map[string][]string{}
	for _, s := range tc.Steps {
		t.Logf("%+v", s)
		switch {
		case s.Dev != nil:
			c.Run(t, append([]string{"dev"}, s.Dev...)...)
		case s.Watch != nil:
			watch = must(table.Watch(ctx, meridian.WatchOptions{Prefix: *s.Watch}))(t)
		case s.WatchKeys > 0:
			for n := range s.WatchKeys {
				watch = must(table.Watch(ctx, meridian.WatchOptions{Key: numbered(n)}))(t)
			}
		case s.Open != "":
			isOpen.Store(true)
		case s.PutKeys+s.GetKeysAtOnce+s.LargeValue > 0:
			s.runLoad(ctx, t, table)
		case s.Watched != nil:
			isMissing := func(key string) bool { return !slices.Equal(delivered[key], []string{s.Watched[key]}) }
			for slices.ContainsFunc(slices.Collect(maps.Keys(s.Watched)), isMissing) {
				change := next[meridian.Change](t, watch)
				delivered[change.Key] = siblings(change.Values)
			}
		case s.Moves != nil:
			if s.WhileWriting != "" {
				writeUntil(ctx, t, client.Table(name), s.WhileWriting, func() bool { return len(moves.all()) >= len(s.Moves) })
			}
			equal(t, moves.all(), s.Moves)
		default:
			if r.table = table; s.Level != "" {
				r.table = table.At(meridian.Consistency(pb.Consistency_value["CONSISTENCY_"+s.Level]))
			}
			if s.WhileCancelling > 0 {
				r.checkWhileCancelling(ctx, t, s)
			} else {
				r.check(ctx, t, s)
			}
		}
	}
}

func numbered(n int) string { return fmt.Sprint("k", n) }

func (s step) runLoad(ctx context.Context, t *testing.T, table *meridian.Table) {
	expect := func(key string, want []byte) {
		row, err := table.Get(ctx, key)
		if got, _ := row.Value(); !bytes.Equal(got, want) {
			t.Errorf("%s has %d bytes, want %d: %v", key, len(got), len(want), err)
		}
	}
	for n := range s.PutKeys {
		check(t, table.Put(ctx, numbered(n), []byte("v")))
	}
	var reads sync.WaitGroup
	for n := range s.GetKeysAtOnce {
		reads.Go(func() { expect(numbered(n), []byte("v")) })
	}
	reads.Wait()
	if value := bytes.Repeat([]byte("v"), s.LargeValue); s.LargeValue > 0 {
		check(t, table.Put(ctx, "large", value))
		expect("large", value)
	}
}

func (r *runner) checkWhileCancelling(ctx context.Context, t *testing.T, s step) {
	for range 10 {
		var reads sync.WaitGroup
		group, cancel := context.WithCancel(ctx)
		for n := range s.WhileCancelling {
			reads.Go(func() { r.table.Get(group, numbered(n)) })
		}
		time.AfterFunc(time.Millisecond, cancel)
		r.check(ctx, t, s)
		reads.Wait()
	}
}

func writeUntil(ctx context.Context, t *testing.T, table *meridian.Table, key string, hasMoved func() bool) {
	var want []string
	round := 0
	eventually(t, "the client has moved", func() bool {
		isLast := hasMoved()
		equal(t, siblings(must(table.Get(ctx, key))(t).Values), want)
		round++
		want = []string{strconv.Itoa(round)}
		check(t, table.Put(ctx, key, []byte(want[0])))
		return isLast
	})
}
