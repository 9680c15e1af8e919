package routing

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// A Scope says where a request may be repeated after an unknown effect.
type Scope int

// The scopes, from the narrowest.
const (
	Nowhere Scope = iota
	SameDatacenter
	AnyDatacenter
)

// ErrElsewhere reports an endpoint that turned out to be in another datacenter.
var ErrElsewhere = errors.New("the node is in another datacenter")

// Reach makes sure that a request can be sent to the node.
func (p *Plan) Reach(ctx context.Context, node *Node) (err error) {
	switch {
	case node.isReady():
	case p.hasAlternative(node, AnyDatacenter):
		err = node.probe().waitBriefly(ctx)
	default:
		err = node.probe().wait(ctx)
	}
	if err == nil && node.datacenter() != p.datacenter {
		return ErrElsewhere
	}
	return err
}

// An Attempt is the context of one request.
type Attempt struct {
	context.Context

	cancel      context.CancelCauseFunc
	node        *Node
	canLeave    bool
	leaveAt     time.Time // Zero if the attempt gets all of the remaining time.
	monitor     *time.Timer
	isAnswering atomic.Bool
	uploadBytes atomic.Int64
}

// Attempt starts a request, and End must follow. If the call could repeat the request elsewhere, the
// attempt ends with the cause ErrSilent when the node is silent. Unless it gets all of the remaining
// time, it also ends after half of that, unless its response has begun or the link is busy.
func (p *Plan) Attempt(ctx context.Context, node *Node, scope Scope, getsAllTime bool) *Attempt {
	a, firstLook := &Attempt{node: node, canLeave: p.hasAlternative(node, scope)}, probeInterval
	if deadline, ok := ctx.Deadline(); ok && a.canLeave && !getsAllTime {
		half := time.Until(deadline) / 2
		a.leaveAt, firstLook = deadline.Add(-half), min(firstLook, half)
	}
	a.Context, a.cancel = context.WithCancelCause(ctx)
	a.monitor = time.AfterFunc(firstLook, a.watch) // The timer saves quick requests a goroutine.
	return a
}

// Deadline returns the time by which the node must answer. The node's clock also runs during an upload.
func (a *Attempt) Deadline() (time.Time, bool) {
	if a.leaveAt.IsZero() || a.uploadBytes.Load() > 0 {
		return a.Context.Deadline()
	}
	return a.leaveAt, true
}

// Sending tells the attempt the size of a request that is about to be sent.
func (a *Attempt) Sending(bytes int) {
	if bytes >= largeRequestBytes {
		a.uploadBytes.Add(int64(bytes))
		a.node.uploading.Add(int64(bytes))
	}
}

// Answering gives the attempt all of the remaining time, because its response has begun.
func (a *Attempt) Answering() { a.isAnswering.Store(true) }

// IsSilent reports whether the attempt has ended because the node was silent.
func (a *Attempt) IsSilent() bool { return context.Cause(a) == ErrSilent }

// End releases the attempt.
func (a *Attempt) End() {
	a.monitor.Stop()
	a.cancel(nil)
	if bytes := a.uploadBytes.Load(); bytes > 0 {
		a.node.uploading.Add(-bytes)
	}
}

// watch probes the node until the attempt ends or the node is silent.
func (a *Attempt) watch() {
	if !a.leaveAt.IsZero() {
		defer time.AfterFunc(time.Until(a.leaveAt), func() {
			if !a.isAnswering.Load() && !a.node.isLinkBusy() {
				a.cancel(context.DeadlineExceeded)
			}
		}).Stop()
	}
	for a.Err() == nil {
		if errors.Is(a.node.probe().waitBriefly(a), ErrSilent) {
			if a.node.Avoid(); a.canLeave {
				a.cancel(ErrSilent)
			}
			return
		}
		select {
		case <-a.Done():
		case <-time.After(probeInterval):
		}
	}
}
