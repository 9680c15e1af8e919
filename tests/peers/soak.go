package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"time"
)

// diskLibrary is the slow disk of `meridian chaos run`, relative to this file.
const diskLibrary = "../../crates/meridian/src/dev/testbed/disk.c"

// samplesPerRun is the resolution of the plot, in runs that last at least as many seconds.
const samplesPerRun = 360

type soakOptions struct {
	keys, memoryMiB, rate                  int
	duration, readLatency, ttl, crashEvery time.Duration
	retention                              time.Duration
	policy, plot, data                     string
}

func (o *soakOptions) register() {
	flag.IntVar(&o.keys, "soak-keys", 20_000_000, "keys on every node of the soak suite")
	flag.IntVar(&o.memoryMiB, "soak-memory", 512, "memory budget of a node in `MiB`")
	flag.IntVar(&o.rate, "soak-rate", 1000, "requests per second after the load")
	flag.DurationVar(&o.duration, "soak-duration", time.Hour, "how long the requests run; at least 6s")
	flag.DurationVar(&o.readLatency, "soak-read-latency", time.Millisecond, "latency of a read that misses the node's own caches; 0 leaves the disk and page cache as they are")
	flag.DurationVar(&o.ttl, "soak-ttl", time.Minute, "TTL of the expiring writes")
	flag.DurationVar(&o.retention, "soak-retention", 10*time.Minute, "watch_retention of the table; disk use cannot level off sooner")
	flag.DurationVar(&o.crashEvery, "soak-crash-every", 10*time.Minute, "time between crashes, of which a node is down for a tenth; 0 for none")
	flag.StringVar(&o.policy, "soak-policy", "lww", "policy of the table: lww, siblings or typed")
	flag.StringVar(&o.data, "soak-data", "", "a `folder` that keeps the nodes' data; a later run with the same keys and clients goes on from it without a load")
	flag.StringVar(&o.plot, "soak-plot", filepath.Join(os.TempDir(), "meridian-soak.svg"), "the SVG `file` that is redrawn during the run")
}

func (o *soakOptions) isValid() bool {
	return o.keys > 0 && o.memoryMiB > 0 && o.rate > 0 && o.duration >= 6*time.Second &&
		o.readLatency >= 0 && o.ttl >= time.Millisecond && o.retention >= time.Millisecond && o.crashEvery >= 0
}

// A soak is one run of the suite.
type soak struct {
	*bench
	box      *sandbox
	cluster  *meridian
	work     *workload
	timeline timeline
	// down is the node that the suite has killed, if any.
	down string
}

// soakCluster loads three replicas, and checks that steady work with crashes reaches a steady state.
func soakCluster(b *bench, s *sandbox) ([]table, error) {
	if b.soak.keys < 2*clients {
		return nil, errors.New("-soak-keys must be at least twice -clients")
	}
	run := soak{bench: b, box: s, timeline: timeline{options: b.soak}}
	// A plot that cannot be written must not be noticed only after the load.
	if err := run.timeline.plot(); err != nil {
		return nil, err
	}
	prepare := (*workload).load
	if _, err := os.Stat(filepath.Join(b.soak.data, "dev.json")); b.soak.data != "" && err == nil {
		prepare = (*workload).resume
	}
	if err := run.start(); err != nil {
		return nil, err
	}
	defer run.work.client.Close()
	if err := prepare(run.work, s.ctx); err != nil {
		return nil, err
	}
	err := run.churn()
	if err == nil {
		err = run.work.verify(s.ctx)
	}
	if s.isKept = s.ctx.Err() == nil && (err != nil || run.work.tally.hasViolations()); s.isKept {
		log.Printf("soak: the nodes' data and logs stay in %s", run.cluster.dir)
	}
	if err != nil {
		return nil, err
	}
	log.Printf("soak: the plot is in %s", b.soak.plot)
	return []table{run.timeline.judge(), run.work.tally.judge(len(run.timeline.crashes))}, nil
}

func (r *soak) start() (err error) {
	if r.soak.readLatency > 0 {
		_, source, _, _ := runtime.Caller(0)
		library := filepath.Join(r.box.dir, "disk.so")
		if _, err := r.box.output("cc", "-O1", "-shared", "-fPIC", "-o", library, filepath.Join(filepath.Dir(source), diskLibrary)); err != nil {
			return err
		}
		r.box.wrapper = []string{"env", "LD_PRELOAD=" + library, fmt.Sprint("CHAOS_COLD_READ_US=", r.soak.readLatency.Microseconds())}
	}
	dir := cmp.Or(r.soak.data, filepath.Join(r.box.dir, "soak"))
	settings := append([]string{fmt.Sprint("--set=storage.memory_mb=", r.soak.memoryMiB)}, r.settings...)
	if r.cluster, err = r.startMeridianIn(r.box, dir, "three-node", settings...); err != nil {
		return err
	}
	// Fails early on a binary that lacks a metric.
	if _, err := r.measure(); err != nil {
		return err
	}
	create := fmt.Sprintf("table create %s --if-not-exists --policy %s --set watch_retention=%dms", soakTable, r.soak.policy, r.soak.retention.Milliseconds())
	if err := r.commands(r.box, r.cluster, create); err != nil {
		return err
	}
	r.work, err = newWorkload(r.box.ctx, r.cluster, r.soak)
	return err
}

// churn runs the requests, and meanwhile crashes nodes and takes samples.
func (r *soak) churn() error {
	ctx, stop := context.WithCancel(r.box.ctx)
	var running sync.WaitGroup
	running.Go(func() { r.work.run(ctx) })
	defer running.Wait()
	defer stop()

	ticker := time.NewTicker(max(r.soak.duration/samplesPerRun, time.Second))
	defer ticker.Stop()
	start, previous := time.Now(), time.Duration(0)
	for previous < r.soak.duration {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticker.C:
		}
		now := time.Since(start)
		latencies, failures := r.work.tally.takeInterval()
		point, err := r.measure()
		if err != nil {
			return err
		}
		point.addRequests(now, now-previous, latencies, failures)
		r.timeline.samples, previous = append(r.timeline.samples, point), now
		log.Printf("soak: %v of %v: %v", now.Round(time.Second), r.soak.duration, point)
		if err := errors.Join(r.timeline.plot(), r.followSchedule(now)); err != nil {
			return err
		}
	}
	return r.restart()
}

// followSchedule crashes or restarts a node if that is due. Crashes fall in the middle of their
// intervals, so that each third of the run has as many.
func (r *soak) followSchedule(now time.Duration) error {
	every, crashes := r.soak.crashEvery, r.timeline.crashes
	if r.down != "" {
		if now < crashes[len(crashes)-1]+every/10 {
			return nil
		}
		return r.restart()
	}
	if every == 0 || now < every/2+every*time.Duration(len(crashes)) || now >= r.soak.duration {
		return nil
	}
	// The first node never restarts, which would hide a memory leak.
	node := r.cluster.Nodes[1+len(crashes)%2]
	kind, mark := "crash", ""
	if len(crashes)%3 == 1 {
		if kind, mark = "power cut", acknowledgementMark(node.Pid); mark == "" {
			return fmt.Errorf("cannot simulate a power cut: %s has no mark in /dev/shm", node.Name)
		}
	}
	log.Printf("soak: %s of %s", kind, node.Name)
	r.down, r.timeline.crashes = node.Name, append(crashes, now)
	if err := r.commands(r.box, r.cluster, "dev kill "+node.Name); err != nil || mark == "" {
		return err
	}
	return os.Remove(mark)
}

func (r *soak) restart() error {
	if r.down == "" {
		return nil
	}
	name := r.down
	r.down = ""
	log.Printf("soak: starting %s", name)
	return r.commands(r.box, r.cluster, "dev start "+name)
}

// acknowledgementMark returns a node's file in shared memory, or "". Without it the node assumes that it has
// lost acknowledged writes, as after a power cut.
func acknowledgementMark(pid int) string {
	mapped, _ := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	paths := strings.Fields(string(mapped))
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, descriptor := range descriptors {
		// A descriptor may have been closed meanwhile.
		if path, err := os.Readlink(descriptor); err == nil {
			paths = append(paths, path)
		}
	}
	isMark := regexp.MustCompile(`^/dev/shm/meridian-[0-9a-f]+$`).MatchString
	for _, path := range paths {
		if isMark(path) {
			return path
		}
	}
	return ""
}
