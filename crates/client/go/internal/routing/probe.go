package routing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	pb "meridian.example/meridian/meridianpb"
)

const (
	probeInterval = 100 * time.Millisecond
	silentAfter   = 200 * time.Millisecond
	// A probe queues behind large requests, for this long on a link of 4 Mbit/s.
	uploadTimePerByte = 2 * time.Microsecond
	largeRequestBytes = 64 << 10
)

// ErrSilent reports a node that has sent nothing for a while, although a probe is waiting.
var ErrSilent = errors.New("the node is silent")

type probe struct {
	node     *Node
	start    time.Time
	patience time.Duration
	done     chan struct{} // Closed once routes or err is set.
	routes   *pb.GetRoutesResponse
	err      error
}

// probe starts a probe, or joins the running one.
func (n *Node) probe() *probe {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.runningProbe == nil {
		n.runningProbe = &probe{node: n, start: time.Now(), patience: silentAfter + 2*n.fastestProbe, done: make(chan struct{})}
		go n.runProbe(n.runningProbe)
	}
	return n.runningProbe
}

func (n *Node) runProbe(p *probe) {
	defer close(p.done)
	config := n.router.config
	p.routes, p.err = n.getRoutes(&pb.GetRoutesRequest{}, max(config.Timeout, config.ConnectTimeout))
	n.mu.Lock()
	defer n.mu.Unlock()
	n.runningProbe = nil
	if p.err == nil {
		// The limit keeps a first probe that spanned a hang from hiding the next hang.
		n.fastestProbe = min(time.Since(p.start), cmp.Or(n.fastestProbe, config.ConnectTimeout))
	}
}

// getRoutes also verifies the node's identity.
func (n *Node) getRoutes(request *pb.GetRoutesRequest, timeout time.Duration) (*pb.GetRoutesResponse, error) {
	ctx, cancel := context.WithTimeout(n.router.lifetime, timeout)
	defer cancel()
	routes, err := pb.NewOperationsClient(n.Conn).GetRoutes(ctx, request)
	if err == nil {
		err = n.verify(routes)
	} else if !n.isEndpoint && request.Keyspace == "" && isFinal(err) {
		// The answer may come from another cluster, so it must not end a call.
		err = fmt.Errorf("cannot identify the node: %s", Detail(err).Message)
	}
	if err != nil && Detail(err) == nil {
		n.Avoid()
	}
	return routes, err
}

func (n *Node) verify(routes *pb.GetRoutesResponse) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isEndpoint {
		n.identity = identity{routes.ClusterId, routes.Node, routes.Datacenter}
	} else if !n.identity.matches(routes) {
		// This happens behind a tunnel or NAT.
		return fmt.Errorf("the address leads to another node or cluster than %s", n.identity.name)
	}
	n.isVerified, n.isDown = true, false
	return nil
}

func (p *probe) wait(ctx context.Context) error {
	select {
	case <-p.done:
		return p.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// untilSilent returns how much longer the node may send nothing. Any bytes count, because the answer
// to the probe queues behind them.
func (p *probe) untilSilent() time.Duration {
	upload := time.Duration(p.node.uploading.Load()) * uploadTimePerByte
	return p.patience + upload - min(time.Since(p.start), time.Since(p.node.lastHeard()))
}

// isLinkBusy reports whether a probe is late although the node has sent bytes since it began.
func (n *Node) isLinkBusy() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.runningProbe
	return p != nil && time.Since(p.start) > p.patience && n.lastHeard().After(p.start)
}

// waitBriefly gives up with ErrSilent, but leaves the probe running.
func (p *probe) waitBriefly(ctx context.Context) error {
	for left := p.untilSilent(); left > 0; left = p.untilSilent() {
		select {
		case <-p.done:
			return p.err
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(min(left, p.patience)):
		}
	}
	return ErrSilent
}

// showsLife waits for the probe. Bytes that are still arriving when ctx ends count as an answer.
func (p *probe) showsLife(ctx context.Context) bool {
	select {
	case <-p.done:
		return p.err == nil || Detail(p.err) != nil
	case <-ctx.Done():
		heard := p.node.lastHeard()
		return heard.After(p.start) && time.Since(heard) < p.patience
	}
}

// firstToAnswer probes all nodes at once. It returns the first that answers and is wanted, or nil.
func firstToAnswer(ctx context.Context, nodes []*Node, isWanted func(*Node) bool) *Node {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan *Node, len(nodes))
	for _, node := range nodes {
		go func() {
			if node.probe().showsLife(ctx) {
				answers <- node
			} else {
				answers <- nil
			}
		}()
	}
	for range nodes {
		if node := <-answers; node != nil && isWanted(node) {
			return node
		}
	}
	return nil
}

func anyNode(*Node) bool { return true }
