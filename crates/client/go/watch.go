package meridian

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"time"

	"google.golang.org/grpc/metadata"

	"meridian.example/meridian/internal/routing"
	pb "meridian.example/meridian/meridianpb"
)

const (
	// A node sends an event at least every 5 s.
	watchSilence = 6 * time.Second
	// Heartbeats alone bring a connection far less in that time.
	busyConnectionBytes = 64 << 10
)

var errWatchClosed = errors.New("the watch is closed")

// WatchOptions select what a watch delivers. The zero value selects all later changes of the table.
type WatchOptions struct {
	Key, Prefix string // Set at most one.
	Cursor      []byte // Resumes at a [Checkpoint] of a watch of the same keys.
	Initial     bool   // Delivers the existing keys too. Ignored with a cursor.
	Expiries    bool   // Delivers a key again when it expires.
	Deltas      bool   // Delivers only what was added to a lattice: see [Change.Delta]. Implies Initial and Expiries.
}

// A Watch delivers the latest state of each changed key at least once. It resumes on another node
// by itself. It has no queue: a slow reader slows the stream down.
type Watch struct {
	table   *Table
	request *pb.WatchRequest
	ctx     context.Context
	cancel  context.CancelCauseFunc

	node      *routing.Node
	conn      *routing.WatchConn
	stream    pb.Watcher_WatchClient // Nil while the watch has to resume.
	endStream context.CancelFunc
	first     *pb.WatchEvent // Received while opening the stream.
}

// Watch opens a watch, which reports every write that starts after Watch has returned. It lasts
// until ctx ends or it is closed.
func (t *Table) Watch(ctx context.Context, options WatchOptions) (*Watch, error) {
	w := &Watch{table: t, request: &pb.WatchRequest{
		Table: t.name, Cursor: bytes.Clone(options.Cursor),
		Initial: options.Initial || options.Deltas, Expiries: options.Expiries || options.Deltas,
	}}
	switch {
	case options.Key != "" && options.Prefix != "":
		return nil, newError(ErrInvalid, "give a key or a prefix, not both")
	case options.Key != "":
		w.request.Keys = &pb.WatchRequest_Key{Key: []byte(options.Key)}
	case options.Prefix != "":
		w.request.Keys = &pb.WatchRequest_Prefix{Prefix: []byte(options.Prefix)}
	}
	if options.Deltas {
		ctx = metadata.AppendToOutgoingContext(ctx, "meridian-watch-deltas", "true")
	}
	w.ctx, w.cancel = context.WithCancelCause(ctx)
	if err := w.open(); err != nil {
		w.Close()
		return nil, err
	}
	return w, nil
}

// Close ends the watch, and a loop over its events without an error. Any goroutine may call it.
func (w *Watch) Close() { w.cancel(errWatchClosed) }

// Events iterates over the events. After a break or a retryable error, another loop continues where
// this one ended.
func (w *Watch) Events() iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		for {
			event, err := w.next()
			if context.Cause(w.ctx) == errWatchClosed || !yield(event, err) || err != nil {
				return
			}
		}
	}
}

func (w *Watch) next() (Event, error) {
	for {
		message, err := w.receive()
		if err != nil {
			return nil, err
		}
		switch event := message.Event.(type) {
		case *pb.WatchEvent_Change:
			if change, ok := decodeChange(event.Change); ok {
				return change, nil
			}
			w.dropStream() // Reading on would skip the change.
			return nil, w.call().malformed()
		case *pb.WatchEvent_Checkpoint:
			w.request.Cursor = bytes.Clone(event.Checkpoint.Cursor)
			return Checkpoint{event.Checkpoint.Cursor, event.Checkpoint.InitialDone}, nil
		}
	}
}

func (w *Watch) receive() (*pb.WatchEvent, error) {
	for w.first == nil {
		if w.stream == nil {
			if err := w.open(); err != nil {
				return nil, err
			}
			continue
		}
		message, err := w.receiveUnlessSilent()
		if err == nil {
			return message, nil
		}
		w.dropStream()
		if failure := w.call().translate(w.ctx, w.node, w.request, err, true); !failure.Retryable {
			return nil, failure
		}
		if err := sleep(w.ctx, firstPause); err != nil {
			return nil, err
		}
		w.node.Avoid()
	}
	message := w.first
	w.first = nil
	return message, nil
}

// receiveUnlessSilent waits on while the connection is busy, because a large event can take long.
func (w *Watch) receiveUnlessSilent() (*pb.WatchEvent, error) {
	received, end, done := &w.conn.ReceivedBytes, w.endStream, make(chan struct{})
	defer close(done)
	before := received.Load()
	defer time.AfterFunc(watchSilence, func() {
		for now := received.Load(); now-before >= busyConnectionBytes; before, now = now, received.Load() {
			select {
			case <-done:
				return
			case <-time.After(watchSilence):
			}
		}
		end()
	}).Stop()
	return w.stream.Recv()
}

func (w *Watch) dropStream() {
	w.endStream()
	w.stream = nil
}

func (w *Watch) call() *call {
	return w.table.call(pb.Watcher_Watch_FullMethodName, string(w.request.GetKey()), readOnly)
}

func (w *Watch) open() error {
	c := w.call()
	ctx, cancel := context.WithTimeout(w.ctx, c.client.config.Timeout)
	defer cancel()
	plan := c.plan()
	plan.ForWatch(w.node)
	return c.retry(ctx, plan, func(attempt *routing.Attempt, node *routing.Node) *Error {
		// The stream must outlive the attempt that opens it.
		ctx, end := context.WithCancel(w.ctx)
		detach := context.AfterFunc(attempt, end)
		defer detach()
		var stream pb.Watcher_WatchClient
		conn, err := node.WatchConn(ctx)
		if err == nil {
			stream, err = pb.NewWatcherClient(conn).Watch(ctx, w.request)
		}
		if err == nil {
			w.first, err = w.accepted(stream)
		}
		if err != nil {
			end()
			return c.translate(attempt, node, w.request, err, stream != nil)
		}
		w.node, w.conn, w.stream, w.endStream = node, conn, stream, end
		return nil
	})
}

// accepted waits until the node has accepted the watch, and returns any event that it has read.
func (w *Watch) accepted(stream pb.Watcher_WatchClient) (*pb.WatchEvent, error) {
	// A new watch starts with a checkpoint, but a resumed one can be idle until its heartbeat.
	if header, _ := stream.Header(); header != nil && w.request.Cursor != nil {
		return nil, nil
	}
	return stream.Recv()
}
