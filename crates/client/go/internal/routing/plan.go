package routing

import (
	"context"
	"slices"

	pb "meridian.example/meridian/meridianpb"
)

// A Failure says how an attempt at a node ended.
type Failure int

// The failures that the policy tells apart.
const (
	untried   Failure = iota
	Other             // Says nothing about the node's datacenter.
	Elsewhere         // The endpoint is in another datacenter.
	Silent
	Unreachable
	Stopping
	NoQuorum
)

// After this many failed nodes, a call questions their datacenter.
const failedNodesLimit = 3

// A Plan is one call's way through the nodes. In a round it tries each node about once.
type Plan struct {
	router *Router
	rings  *pb.GetRoutesResponse
	key    string

	start, datacenter string
	givenUp           []string
	failures          map[*Node]Failure
	isPinned          bool

	isWatch  bool
	previous *Node // The node that a watch has lost.
}

// Plan prefers the replicas of key, unless that is empty.
func (r *Router) Plan(keyspace, key string) *Plan {
	r.considerReturning()
	p := &Plan{router: r, key: key, failures: map[*Node]Failure{}}
	if key == "" {
		r.rings("") // Keeps the members fresh.
	} else {
		p.rings = r.rings(keyspace)
	}
	p.NewRound()
	return p
}

// ForWatch lets the plan use any datacenter without moving the client. It takes previous last.
func (p *Plan) ForWatch(previous *Node) { p.isWatch, p.previous = true, previous }

// Pin keeps the rest of the call in the datacenter of its last attempt.
func (p *Plan) Pin() { p.isPinned = true }

// NewRound makes the failed nodes eligible again.
func (p *Plan) NewRound() {
	clear(p.failures)
	if !p.isPinned {
		p.start = p.router.Current()
		p.datacenter, p.givenUp = p.start, nil
	}
}

// Failed records an attempt.
func (p *Plan) Failed(node *Node, failure Failure) {
	if failure == Elsewhere {
		return // It remains eligible there.
	}
	p.failures[node] = failure
	if failure != Other {
		node.Avoid()
	}
}

// HasTried reports whether the node has failed in this round.
func (p *Plan) HasTried(node *Node) bool { return p.failures[node] != untried }

// Served makes the datacenter of the last attempt current.
func (p *Plan) Served() {
	if p.datacenter != p.start && !p.isWatch {
		p.router.move(p.start, p.datacenter)
	}
}

// Next returns the node for the next attempt, or nil at the end of a round.
func (p *Plan) Next(ctx context.Context) *Node {
	for {
		node, staysHere := p.nextHere(ctx)
		if node != nil || staysHere || ctx.Err() != nil {
			return node
		}
		next := p.nextDatacenter()
		if next == "" {
			break
		}
		p.givenUp, p.datacenter = append(p.givenUp, p.datacenter), next
	}
	if p.previous == nil || p.HasTried(p.previous) {
		return nil
	}
	p.datacenter = p.previous.datacenter()
	return p.previous
}

func (p *Plan) nextHere(ctx context.Context) (node *Node, staysHere bool) {
	var counts [NoQuorum + 1]int
	for node, failure := range p.failures {
		if node.datacenter() == p.datacenter {
			counts[failure]++
		}
	}
	if counts[NoQuorum] >= failedNodesLimit {
		return nil, false
	}
	if counts[Silent]+counts[Unreachable]+counts[Stopping]+counts[NoQuorum] < failedNodesLimit {
		if node := p.bestUntried(); node != nil || (counts[Other] > 0 && !p.isWatch) {
			return node, true
		}
	}
	return p.lastCheck(ctx), false
}

// bestUntried prefers a connected node, so that an unroutable address delays no call.
func (p *Plan) bestUntried() *Node {
	var unconnected, avoided *Node
	probes := 0
	for node := range p.preferred {
		switch {
		case p.HasTried(node) || node == p.previous:
		case node.isAvoided():
			if avoided == nil {
				avoided = node
			}
		case node.isReady():
			return node
		default:
			if probes++; probes <= failedNodesLimit {
				node.probe()
			}
			if unconnected == nil {
				unconnected = node
			}
		}
	}
	if unconnected != nil {
		return unconnected
	}
	return avoided
}

// preferred yields the key's replicas, and then all nodes of the datacenter.
func (p *Plan) preferred(yield func(*Node) bool) {
	byName := p.router.members.Load().byName
	for _, name := range replicas(p.rings, p.key, p.datacenter) {
		if node := byName[name]; node != nil && node.datacenter() == p.datacenter && !yield(node) {
			return
		}
	}
	p.router.nodesIn(p.datacenter)(yield)
}

// lastCheck looks for a live node before the call gives up on the datacenter.
func (p *Plan) lastCheck(ctx context.Context) *Node {
	all := slices.Collect(p.router.nodesIn(p.datacenter))
	nodes := slices.DeleteFunc(all, func(n *Node) bool {
		failure := p.failures[n]
		return failure == Stopping || failure == NoQuorum || n == p.previous || (p.isWatch && failure == Other)
	})
	// A call that has nothing but these nodes keeps waiting for them.
	if len(nodes) < len(all) || len(p.givenUp) > 0 || p.nextDatacenter() != "" {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, p.router.config.ConnectTimeout)
		defer cancel()
	}
	return firstToAnswer(ctx, nodes, func(n *Node) bool { return n.datacenter() == p.datacenter })
}

func (p *Plan) nextDatacenter() string {
	for _, name := range p.router.datacenters() {
		if !p.isPinned && name != p.datacenter && !slices.Contains(p.givenUp, name) {
			return name
		}
	}
	return ""
}

// hasAlternative reports whether the call could go on if it left node.
func (p *Plan) hasAlternative(node *Node, scope Scope) bool {
	if scope == Nowhere {
		return false
	}
	for other := range p.router.nodesIn(p.datacenter) {
		if failure := p.failures[other]; other != node && (failure == untried || failure == Other || failure == Silent) {
			return true
		}
	}
	return scope == AnyDatacenter && p.nextDatacenter() != ""
}
