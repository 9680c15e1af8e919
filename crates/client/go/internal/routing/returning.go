package routing

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "meridian.example/meridian/meridianpb"
)

const (
	checkInterval       = time.Second
	checkAfterHolding   = 10 * time.Second
	replicationWait     = 2 * time.Second
	returnAfterRefusals = 30 * time.Second
)

// returnCheck is locked while a check runs.
type returnCheck struct {
	sync.Mutex
	notBefore    time.Time
	refusedSince time.Time
}

func (r *Router) considerReturning() {
	check := &r.returning
	if (r.Current() == r.homeName() && r.unplaced.Load() == 0) || !check.TryLock() {
		return
	}
	if time.Now().Before(check.notBefore) {
		check.Unlock()
		return
	}
	go func() {
		defer check.Unlock()
		r.findHome()
		pause := checkInterval
		if away := r.Current(); away != r.homeName() {
			pause = r.tryReturning(away)
		}
		check.notBefore = time.Now().Add(pause)
	}()
}

// findHome lets an endpoint that was down at the start decide where home is.
func (r *Router) findHome() {
	for i, node := range r.endpoints[:r.unplaced.Load()] {
		if node.datacenter() == "" {
			node.probe().waitBriefly(r.lifetime) // A later check sees a late answer.
		}
		if name := node.datacenter(); name != "" {
			r.home.Store(&name)
			r.unplaced.Store(int32(i))
			return
		}
	}
}

// tryReturning returns the pause before the next check.
func (r *Router) tryReturning(away string) time.Duration {
	refusedSince := r.returning.refusedSince
	r.returning.refusedSince = time.Time{}
	node := r.liveHomeNode()
	if node == nil {
		return checkInterval
	}
	finished := r.Writes.finished()
	switch complete, err := r.homeHasWrites(r.lifetime, node, away); {
	case complete:
		if !r.returnBetweenWrites(node, away, finished) {
			return checkAfterHolding
		}
	case !isFinal(err):
	case refusedSince.IsZero():
		r.returning.refusedSince = time.Now()
	case time.Since(refusedSince) < returnAfterRefusals:
		r.returning.refusedSince = refusedSince
	default:
		r.move(away, r.homeName())
	}
	return checkInterval
}

// returnBetweenWrites moves home once that also has the writes after the first replicated ones.
func (r *Router) returnBetweenWrites(node *Node, away string, replicated uint64) bool {
	ctx, cancel := context.WithTimeout(r.lifetime, min(replicationWait, r.config.Timeout/2))
	defer cancel()
	drained := r.Writes.hold()
	defer r.Writes.release()
	select {
	case <-drained:
	case <-ctx.Done():
		return false
	}
	if r.Writes.finished() != replicated {
		if complete, _ := r.homeHasWrites(ctx, node, away); !complete {
			return false
		}
	}
	r.move(away, r.homeName())
	return true
}

// liveHomeNode chooses at random, so that one isolated node cannot keep the client away.
func (r *Router) liveHomeNode() *Node {
	nodes := slices.Collect(r.nodesIn(r.homeName()))
	for _, i := range rand.Perm(len(nodes)) {
		if node := nodes[i]; node.probe().waitBriefly(r.lifetime) == nil && node.datacenter() == r.homeName() {
			return node
		}
	}
	return nil
}

func (r *Router) homeHasWrites(ctx context.Context, node *Node, away string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, replicationWait)
	defer cancel()
	answer, err := pb.NewOperationsClient(node.Conn).AwaitReplication(ctx,
		&pb.AwaitReplicationRequest{Datacenters: []string{r.homeName()}, Sources: []string{away}})
	return answer.GetComplete(), err
}
