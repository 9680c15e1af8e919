package routing

import (
	"context"
	"errors"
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

// Attempt returns the context of one request. If the call could repeat the request elsewhere, the
// context ends with the cause ErrSilent when the node is silent. Unless the attempt gets all of the
// remaining time, it also ends after half of that.
func (p *Plan) Attempt(ctx context.Context, node *Node, scope Scope, getsAllTime bool) (context.Context, context.CancelFunc) {
	canLeave, stopDeadline := p.hasAlternative(node, scope), func() {}
	if deadline, ok := ctx.Deadline(); ok && canLeave && !getsAllTime {
		ctx, stopDeadline = context.WithTimeout(ctx, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	monitor := node.monitor(ctx, func() {
		if canLeave {
			cancel(ErrSilent)
		}
	})
	return ctx, func() {
		monitor.Stop()
		cancel(nil)
		stopDeadline()
	}
}
