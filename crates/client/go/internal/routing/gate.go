package routing

import (
	"context"
	"sync"
)

// A Gate counts a client's writes, and holds back new ones while the client returns home.
type Gate struct {
	mu            sync.Mutex
	entered, left uint64
	reopened      chan struct{} // Not nil while writes are held.
	drained       chan struct{} // Not nil while hold waits for the running writes.
}

// Enter waits until a write may start. Leave must follow if it succeeds.
func (g *Gate) Enter(ctx context.Context) error {
	for {
		g.mu.Lock()
		reopened := g.reopened
		if reopened == nil {
			g.entered++
			g.mu.Unlock()
			return nil
		}
		g.mu.Unlock()
		select {
		case <-reopened:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Leave ends a write.
func (g *Gate) Leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.left++
	g.signalIfDrained()
}

func (g *Gate) signalIfDrained() {
	if g.drained != nil && g.left == g.entered {
		close(g.drained)
		g.drained = nil
	}
}

func (g *Gate) finished() uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.left
}

// hold stops new writes until release. The channel closes when the running ones have ended.
func (g *Gate) hold() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	drained := make(chan struct{})
	g.reopened, g.drained = make(chan struct{}), drained
	g.signalIfDrained()
	return drained
}

func (g *Gate) release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.reopened)
	g.reopened, g.drained = nil, nil
}
