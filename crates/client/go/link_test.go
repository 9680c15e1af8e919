package meridian_test

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"meridian.example/meridian"
	pb "meridian.example/meridian/meridianpb"
)

var megabyte = bytes.Repeat([]byte("x"), 1_000_000)

func found(value []byte) *pb.GetResponse {
	return &pb.GetResponse{Values: []*pb.Value{{Value: value}}}
}

func expectError(t *testing.T, err, want error) {
	t.Helper()
	if unknown := meridian.ErrOutcomeUnknown; !errors.Is(err, want) || errors.Is(err, unknown) != (want == unknown) {
		t.Errorf("got %v, want %v", err, want)
	}
}

func TestASlowLinkIsNotASilentNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scripted{script: []any{found(megabyte)}, timePerByte: 1600 * time.Nanosecond}
		// Each transfer takes more than half of the timeout.
		table := s.connect(t, meridian.Config{Timeout: 2 * time.Second}).Table("app.kv")
		_, err := table.Get(t.Context(), "k")
		expectError(t, err, nil)
		expectError(t, table.Put(t.Context(), "k", megabyte), nil)
		s.expect(t, "us-1 us-1")
	})
}

func TestAWatchWaitsForALargeEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		change := &pb.KeyChange{Key: []byte("k"), State: &pb.KeyChange_Plain{Plain: found(megabyte)}}
		s := &scripted{timePerByte: 20 * time.Microsecond, event: &pb.WatchEvent{Event: &pb.WatchEvent_Change{Change: change}}}
		watch, err := s.connect(t, meridian.Config{}).Table("app.kv").Watch(t.Context(), meridian.WatchOptions{})
		expectError(t, err, nil)
		changes := 0
		for event, err := range watch.Events() {
			expectError(t, err, nil)
			if _, ok := event.(meridian.Change); ok {
				// The stream is then silent, so the second change comes from another node.
				if changes++; changes == 2 {
					watch.Close()
				}
			}
		}
		if len(s.asked) != 2 || s.asked[0] == s.asked[1] {
			t.Errorf("the watch went to %v", s.asked)
		}
	})
}

func TestWatchesHaveConnectionsOfTheirOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scripted{}
		table := s.connect(t, meridian.Config{Datacenter: "eu"}).Table("app.kv")
		expectError(t, table.Put(t.Context(), "k", nil), nil)
		synctest.Wait()
		before := s.connections.Load()
		var watches []*meridian.Watch
		for n := range 350 {
			watch, err := table.Watch(t.Context(), meridian.WatchOptions{Key: fmt.Sprint(n)})
			if err != nil {
				t.Fatal(n, err)
			}
			watches = append(watches, watch)
		}
		expectError(t, table.Put(t.Context(), "k", nil), nil)
		for _, want := range []int32{4, 0} {
			if synctest.Wait(); s.connections.Load()-before != want {
				t.Errorf("the watches have %d connections, want %d", s.connections.Load()-before, want)
			}
			for _, watch := range watches {
				watch.Close()
			}
		}
	})
}

func TestAFirstEndpointThatWasDownBecomesHome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scripted{hung: []string{"us-1"}, await: func() any { return &pb.AwaitReplicationResponse{Complete: true} }}
		// No other node knows this address.
		client := s.connect(t, meridian.Config{Endpoints: []string{"us-1:2", "eu-1:1"}})
		for _, want := range []string{"eu", "us"} {
			expectError(t, client.Table("app.kv").Put(t.Context(), "k", nil), nil)
			<-time.After(time.Minute)
			expectDatacenter(t, client, want)
			s.mu.Lock()
			s.hung = nil
			s.mu.Unlock()
		}
	})
}
