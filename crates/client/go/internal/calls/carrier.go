// Package calls carries unary calls on one stream to a node, as proto/meridian/v1/calls.proto specifies.
package calls

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	pb "meridian.example/meridian/meridianpb"
)

const reopenAfter = 10 * time.Second

// ErrNotCarried reports a call that the node has not started, and that must be made as a unary call.
var ErrNotCarried = errors.New("no stream carries the call")

// Carries reports whether a stream takes this method.
func Carries(method string) bool {
	switch service, _, _ := strings.Cut(strings.TrimPrefix(method, "/meridian.v1."), "/"); service {
	case "Kv", "Conditional", "Lists", "Streams", "Items", "Batches", "Indexes", "BoundedCounters", "KeyTypes":
		return true
	}
	return false
}

// A Carrier keeps a stream open while there are calls. Closing Conn ends it.
type Carrier struct {
	Conn *grpc.ClientConn

	current atomic.Pointer[stream]

	mu        sync.Mutex
	isOpening bool
	notBefore time.Time
}

// IsOpen reports whether a stream takes calls. If none does, it opens one in the background.
func (c *Carrier) IsOpen() bool {
	s := c.current.Load()
	if s == nil || s.isHalfUsed.Load() {
		c.open()
	}
	return s != nil
}

// Connected tells the carrier of a new connection, which may lead to another process.
func (c *Carrier) Connected() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.notBefore = time.Time{}
}

// Send makes a call, and sets its id and timeout. It returns the reply with all its parts joined.
func (c *Carrier) Send(attempt Attempt, call *pb.Call) (reply *pb.CallReply, wasSent bool, err error) {
	for s := c.current.Load(); s != nil; s = c.current.Load() {
		if reply, wasSent, err = s.send(attempt, call); err != errRetired {
			return reply, wasSent, err
		}
		c.current.CompareAndSwap(s, nil)
	}
	return nil, false, ErrNotCarried
}

func (c *Carrier) open() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.current.Load(); !c.isOpening && (s == nil || s.isHalfUsed.Load()) && !time.Now().Before(c.notBefore) {
		c.isOpening = true
		go c.run()
	}
}

// run is the life of one stream.
func (c *Carrier) run() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	s, first := openStream(ctx, cancel, c.Conn)
	c.mu.Lock()
	if c.isOpening = false; s == nil {
		c.notBefore = time.Now().Add(reopenAfter)
		c.mu.Unlock()
		return
	}
	previous := c.current.Swap(s)
	c.mu.Unlock()
	if previous != nil {
		previous.retire()
	}
	go s.write()
	err := s.read(first)
	if !s.isRetired() {
		// A proxy that breaks every stream must not fail every call.
		c.mu.Lock()
		c.notBefore = time.Now().Add(reopenAfter)
		c.mu.Unlock()
	}
	c.current.CompareAndSwap(s, nil)
	s.end(err)
}
