package main

import (
	"fmt"
	"log"
	"math"
	"math/rand"
	"slices"
	"sync"
	"time"
)

// Versions with a special meaning. Later writes count up from loaded.
const (
	absent  = 0
	loaded  = 1
	damaged = math.MaxUint64
)

const (
	// expirySlack covers the rounding of deadlines and the lead of a node's hybrid clock.
	expirySlack = 2 * time.Second
	// lateWrite is how long after its failure a write with an unknown outcome may still start its TTL.
	lateWrite = time.Minute
	// maxFailedShare is the share of requests that may fail, although a quorum is always up.
	maxFailedShare = 0.01
	// maxLogged limits the messages about wrong answers, and those about failed requests.
	maxLogged = 20
)

// A write is a put or a delete. If it has a TTL, it expires between livesUntil and goneAfter.
type write struct {
	version               uint64
	livesUntil, goneAfter time.Time
}

// A keyState is what a key may hold: its last acknowledged write, or one with an unknown outcome.
type keyState struct {
	acknowledged write
	unknown      []write
}

// A reading is the answer to a read, with one version for each sibling.
type reading struct {
	versions     []uint64
	began, ended time.Time
}

// A ledger holds the states of one writer's tracked keys.
type ledger struct {
	keys  map[string]keyState
	order []string
}

// record adds a write that was acknowledged or, if err is set, has an unknown outcome.
func (l *ledger) record(key string, next write, err error) {
	if l.keys == nil {
		l.keys = map[string]keyState{}
	}
	state, isKnown := l.keys[key]
	if !isKnown {
		l.order = append(l.order, key)
	}
	if err == nil {
		state.acknowledged = next
	} else {
		if !next.goneAfter.IsZero() {
			next.goneAfter = next.goneAfter.Add(lateWrite)
		}
		state.unknown = append(state.unknown, next)
	}
	l.keys[key] = state
}

func (l *ledger) pick(random *rand.Rand) string {
	return l.order[random.Intn(len(l.order))]
}

// judge says whether an answer lacks an acknowledged value, and whether it has one that had ended.
func (s keyState) judge(answer reading) (isLost, hasReturned bool) {
	possible := append([]write{s.acknowledged}, s.unknown...)
	isPossible := func(version uint64) bool {
		return slices.ContainsFunc(possible, func(w write) bool {
			hasExpired := !w.goneAfter.IsZero() && answer.began.After(w.goneAfter.Add(expirySlack))
			return w.version == version && version != absent && !hasExpired
		})
	}
	mayBeEmpty := slices.ContainsFunc(possible, func(w write) bool {
		return w.version == absent || !w.livesUntil.IsZero() && answer.ended.After(w.livesUntil.Add(-expirySlack))
	})
	isLost = !mayBeEmpty && !slices.ContainsFunc(answer.versions, isPossible)
	hasReturned = slices.ContainsFunc(answer.versions, func(version uint64) bool { return !isPossible(version) })
	return isLost, hasReturned
}

// A tally counts the requests and checks of all writers.
type tally struct {
	mutex sync.Mutex
	// latencies and newFailures cover the time since the last sample.
	latencies                                  []time.Duration
	newFailures                                int
	requests, failures, checks, lost, returned int
}

// addRequest counts the latency of a failed request too, so that timeouts raise the p99.
func (t *tally) addRequest(latency time.Duration, err error) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.requests, t.latencies = t.requests+1, append(t.latencies, latency)
	if err != nil {
		if t.failures, t.newFailures = t.failures+1, t.newFailures+1; t.failures <= maxLogged {
			log.Printf("soak: a request failed: %v", err)
		}
	}
}

func (t *tally) takeInterval() (latencies []time.Duration, failures int) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	latencies, failures, t.latencies, t.newFailures = t.latencies, t.newFailures, nil, 0
	return latencies, failures
}

func (t *tally) addCheck(key string, state keyState, answer reading) {
	isLost, hasReturned := state.judge(answer)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.checks++
	if isLost {
		t.lost++
	}
	if hasReturned {
		t.returned++
	}
	if (isLost || hasReturned) && t.lost+t.returned <= maxLogged {
		log.Printf("soak: WRONG: %s has the versions %v; expected %+v (0 is deleted, 1 loaded)", key, answer.versions, state)
	}
}

func (t *tally) hasViolations() bool {
	return t.lost+t.returned > 0
}

func (t *tally) judge(crashes int) table {
	result := table{Title: "Requests and checks", Columns: []string{"Count"}}
	result.add("Crashes", 0, float64(crashes))
	result.add("Requests", 0, float64(t.requests))
	result.add("Failed requests", 0, float64(t.failures))
	result.add("Checked reads", 0, float64(t.checks))
	result.Verdicts = []verdict{
		{"No acknowledged write is lost", t.lost == 0, fmt.Sprintf("%d of %d reads", t.lost, t.checks)},
		{"No deleted, expired or overwritten value returns", t.returned == 0, fmt.Sprintf("%d of %d reads", t.returned, t.checks)},
		{fmt.Sprintf("At most %g %% of requests fail", 100*maxFailedShare), float64(t.failures) <= maxFailedShare*float64(t.requests), fmt.Sprintf("%d of %d", t.failures, t.requests)},
	}
	return result
}
