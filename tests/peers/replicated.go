package main

import (
	"errors"
	"fmt"
	"log"
	"os/exec"
	"slices"
	"time"
)

const (
	// slowKeysDivisor shrinks the data set where filling all keys would take minutes.
	slowKeysDivisor = 20
	// A cluster is idle when its average process uses at most idleCPU in idleWindow.
	idleCPU     = 10 * time.Millisecond
	idleWindow  = 250 * time.Millisecond
	idleTimeout = 15 * time.Second
)

// A subject is a store and the processes that serve it.
type subject struct {
	name string
	// policy is that of a Meridian table, and empty for a peer.
	policy string
	store
	pids []int
}

// A comparison sends one kind of request to its subjects.
type comparison struct {
	title             string
	readPercent, keys int
	subjects          []*subject
	// baselines holds one entry per subject, or none if the peer is not installed.
	baselines []*subject
}

// compareReplicated measures three nodes beside three processes of each installed peer.
func compareReplicated(b *bench, s *sandbox) ([]table, error) {
	quorum, serial, err := b.startSubjects(s, "three-node")
	if err != nil {
		return nil, err
	}
	var all []comparison
	for _, peer := range []struct {
		start func(*sandbox) (subject, error)
		comparison
	}{
		{startReplicatedRedis, comparison{"SET at LOCAL_QUORUM", 0, b.keys, quorum, nil}},
		{startReplicatedKvrocks, comparison{"GET at LOCAL_QUORUM", 100, b.keys, quorum, nil}},
		{startEtcd, comparison{"SET at LOCAL_SERIAL", 0, b.fewerKeys(), serial, nil}},
	} {
		started, err := peer.start(s)
		switch {
		case errors.Is(err, exec.ErrNotFound):
			log.Printf("%s runs without its peer: %v", peer.title, err)
		case err != nil:
			return nil, err
		default:
			peer.baselines = slices.Repeat([]*subject{&started}, len(peer.subjects))
		}
		all = append(all, peer.comparison)
	}
	return b.compareCosts(s, all)
}

// compareDatacenters measures three datacenters of three nodes beside one.
func compareDatacenters(b *bench, s *sandbox) ([]table, error) {
	quorum, serial, err := b.startSubjects(s, "three-dc")
	if err != nil {
		return nil, err
	}
	quorumBaselines, serialBaselines, err := b.startSubjects(s, "three-node")
	if err != nil {
		return nil, err
	}
	return b.compareCosts(s, []comparison{
		{"SET at LOCAL_QUORUM in three datacenters", 0, b.fewerKeys(), quorum, quorumBaselines},
		{"GET at LOCAL_QUORUM in three datacenters", 100, b.fewerKeys(), quorum, quorumBaselines},
		{"SET at LOCAL_SERIAL in three datacenters", 0, b.fewerKeys(), serial, serialBaselines},
	})
}

func (b *bench) fewerKeys() int {
	return max(b.keys/slowKeysDivisor, 1)
}

// startSubjects starts Meridian, and returns its tables for LOCAL_QUORUM and for LOCAL_SERIAL.
func (b *bench) startSubjects(s *sandbox, topology string) (quorum, serial []*subject, err error) {
	log.Printf("starting Meridian %s", topology)
	m, err := b.startMeridian(s, topology, append([]string{"--set=storage.memory_mb=2048"}, b.settings...)...)
	if err != nil {
		return nil, nil, err
	}
	for name, policy := range map[string]string{"redis.lww": "lww", "redis.siblings": "siblings", "redis.serial": "lww"} {
		if _, err := s.output(b.binary, "table", "create", name, "--policy", policy, "--data", m.dir); err != nil {
			return nil, nil, err
		}
	}
	// Clients use the first datacenter.
	name, local := "Meridian "+topology, m.addresses()[:3]
	quorum = []*subject{
		{name, "typed", connectRESP(local, ""), m.pids()},
		{name, "lww", connectRESP(local, "redis.lww"), m.pids()},
		{name, "siblings", &siblingsStore{respStore: connectRESP(local, "redis.siblings")}, m.pids()},
	}
	return quorum, []*subject{{name, "lww", connectRESP(local, "redis.serial", "CONSISTENCY", "LOCAL_SERIAL"), m.pids()}}, nil
}

// compareCosts fills the subjects, interleaves their rounds, and returns a table per comparison.
func (b *bench) compareCosts(s *sandbox, all []comparison) ([]table, error) {
	tables := make([]table, len(all))
	filled := map[*subject]bool{}
	for n, c := range all {
		tables[n].Title = fmt.Sprintf("%s, %d keys", c.title, c.keys)
		for _, target := range slices.Concat(c.subjects, c.baselines) {
			if !slices.Contains(tables[n].Columns, target.name) {
				tables[n].Columns = append(tables[n].Columns, target.name)
			}
			if filled[target] {
				continue
			}
			filled[target] = true
			log.Printf("writing %d keys to %s %s", c.keys, target.name, target.policy)
			if err := fill(s.ctx, target, c.keys, valueBytes); err != nil {
				return nil, fmt.Errorf("%s: %w", target.name, err)
			}
			if _, err := target.cpuTimeOnceIdle(s); err != nil {
				return nil, err
			}
		}
	}
	for round := range b.rounds {
		for n, c := range all {
			log.Printf("%s: round %d of %d", c.title, round+1, b.rounds)
			if err := c.runRound(s, &tables[n], b.duration); err != nil {
				return nil, err
			}
		}
	}
	return tables, nil
}

func (c comparison) runRound(s *sandbox, t *table, duration time.Duration) (err error) {
	for column, targets := range [][]*subject{c.subjects, c.baselines} {
		var done result
		var cpu time.Duration
		for n, target := range targets {
			// A peer that is the baseline of several policies runs once.
			if n == 0 || target != targets[n-1] {
				if done, cpu, err = c.measure(s, target, duration); err != nil {
					return fmt.Errorf("%s, %s: %w", c.title, target.name, err)
				}
			}
			policy := c.subjects[n].policy
			t.add(policy+", CPU µs/request", column, float64(cpu.Microseconds())/float64(done.successes))
			t.add(policy+", requests/s", column, done.perSecond)
		}
	}
	return nil
}

// measure runs the load once, and returns the CPU time that it cost the servers.
func (c comparison) measure(s *sandbox, target *subject, duration time.Duration) (result, time.Duration, error) {
	before, err := cpuTime(target.pids)
	if err != nil {
		return result{}, 0, err
	}
	done, err := runLoad(s.ctx, target, uniformKeys(c.keys), c.readPercent, duration)
	if err != nil {
		return result{}, 0, err
	}
	if done.failures > 0 {
		log.Printf("warning: %d requests to %s %s failed: %v", done.failures, target.name, target.policy, done.lastError)
	}
	after, err := target.cpuTimeOnceIdle(s)
	return done, after - before, err
}

// cpuTimeOnceIdle waits for the work that follows an acknowledgement, such as asynchronous replication.
func (target *subject) cpuTimeOnceIdle(s *sandbox) (time.Duration, error) {
	previous := -time.Hour
	for start := time.Now(); s.ctx.Err() == nil; s.wait(idleWindow) {
		used, err := cpuTime(target.pids)
		if err != nil || used-previous <= idleCPU*time.Duration(len(target.pids)) {
			return used, err
		}
		if time.Since(start) > idleTimeout {
			log.Printf("warning: %s is still busy %v after the load, so its CPU time is unreliable", target.name, idleTimeout)
			return used, nil
		}
		previous = used
	}
	return 0, s.ctx.Err()
}
