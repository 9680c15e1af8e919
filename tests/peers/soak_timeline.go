package main

import (
	"bufio"
	"fmt"
	"io/fs"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	backlogMetric = "meridian_gc_backlog_rows"
	// minRateShare is the share of the offered rate that the cluster must serve in the last third.
	minRateShare = 0.9
)

// A sample describes the cluster at one time. Memory and backlog are those of the worst node.
type sample struct {
	Seconds   float64 `json:"seconds"`
	DiskMB    float64 `json:"disk_mb_per_node"`
	MemoryMiB float64 `json:"memory_mib"`
	Backlog   float64 `json:"backlog_rows"`
	P99Millis float64 `json:"p99_ms"`
	PerSecond float64 `json:"successes_per_second"`
	Failures  int     `json:"failures"`
}

func (s sample) String() string {
	return fmt.Sprintf("disk %.0f MB, memory %.0f MiB, backlog %.0f, p99 %.1f ms, %.0f requests/s, %d failed",
		s.DiskMB, s.MemoryMiB, s.Backlog, s.P99Millis, s.PerSecond, s.Failures)
}

func (s *sample) addRequests(now, interval time.Duration, latencies []time.Duration, failures int) {
	s.Seconds, s.Failures = now.Seconds(), failures
	s.PerSecond = float64(len(latencies)-failures) / interval.Seconds()
	// If no request has ended, all have waited for the whole interval.
	p99 := interval
	if len(latencies) > 0 {
		slices.Sort(latencies)
		p99 = latencies[len(latencies)*99/100]
	}
	s.P99Millis = p99.Seconds() * 1000
}

// measure samples the nodes. It fails if one has stopped by itself.
func (r *soak) measure() (point sample, err error) {
	if err := r.readStatus(r.box, r.cluster); err != nil {
		return point, err
	}
	for _, node := range r.cluster.Nodes {
		if node.Name == r.down {
			continue
		}
		if node.State != "running" {
			return point, fmt.Errorf("%s is %s, although the suite did not stop it", node.Name, node.State)
		}
		kib, err := processCounter(node.Pid, "status", "VmRSS:")
		if err != nil {
			return point, fmt.Errorf("reading the memory of %s: %w", node.Name, err)
		}
		backlog, err := readMetric(node.Rest, backlogMetric)
		if err != nil {
			return point, fmt.Errorf("reading the metrics of %s: %w", node.Name, err)
		}
		point.MemoryMiB, point.Backlog = max(point.MemoryMiB, kib/1024), max(point.Backlog, backlog)
	}
	point.DiskMB = diskBytes(r.cluster.dir) / 1e6 / float64(len(r.cluster.Nodes))
	return point, nil
}

// readMetric sums a metric over its labels.
func readMetric(address, name string) (sum float64, err error) {
	response, err := (&http.Client{Timeout: time.Minute}).Get("http://" + address + "/metrics")
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	err = fmt.Errorf("the answer (%s) lacks %s", response.Status, name)
	for lines := bufio.NewScanner(response.Body); lines.Scan(); {
		if line := lines.Text(); strings.HasPrefix(line, name+" ") || strings.HasPrefix(line, name+"{") {
			var value float64
			if value, err = strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64); err != nil {
				return 0, err
			}
			sum += value
		}
	}
	return sum, err
}

// diskBytes returns the allocated size of a directory. It skips files that are deleted meanwhile.
func diskBytes(dir string) (bytes float64) {
	filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		var file syscall.Stat_t
		if syscall.Lstat(path, &file) == nil {
			bytes += float64(file.Blocks * 512)
		}
		return nil
	})
	return bytes
}

// A timeline holds what the soak suite has measured so far.
type timeline struct {
	options soakOptions
	samples []sample
	crashes []time.Duration
}

// A series is one measured quantity. It has levelled off if its median in the last third of the run
// is at most growth times that of the middle third, plus noise.
type series struct {
	name          string
	of            func(sample) float64
	growth, noise float64
}

func (t *timeline) series() []series {
	return []series{
		{"Disk use per node, MB", func(s sample) float64 { return s.DiskMB }, 1.1, 0},
		{"Resident memory, MiB", func(s sample) float64 { return s.MemoryMiB }, 1.1, 0},
		// Collection works in passes, so the backlog swings by a few seconds of writes.
		{"Collection backlog, rows", func(s sample) float64 { return s.Backlog }, 1.25, 2 * float64(t.options.rate)},
		{"p99 latency, ms", func(s sample) float64 { return s.P99Millis }, 1.25, 1},
	}
}

func successRate(s sample) float64 { return s.PerSecond }

// judge compares the last two thirds of the run. The first is left for caches and levels to fill.
func (t *timeline) judge() table {
	result := table{Title: "Three replicas under steady load", Columns: []string{"Last third", "Middle third"}, Timeline: t.samples}
	n := len(t.samples)
	if n < 3 {
		result.Verdicts = []verdict{{"The run has three samples", false, strconv.Itoa(n)}}
		return result
	}
	medians := func(name string, of func(sample) float64) (last, middle float64) {
		for column, third := range [][]sample{t.samples[2*n/3:], t.samples[n/3 : 2*n/3]} {
			for _, point := range third {
				result.add(name, column, of(point))
			}
		}
		row := result.Rows[len(result.Rows)-1]
		return row.Medians[0], row.Medians[1]
	}
	for _, s := range t.series() {
		last, middle := medians(s.name, s.of)
		limit := middle*s.growth + s.noise
		quantity, _, _ := strings.Cut(s.name, ",")
		result.Verdicts = append(result.Verdicts, verdict{quantity + " levels off", last <= limit, fmt.Sprintf("%.1f, at most %.1f", last, limit)})
	}
	rate, _ := medians("Successful requests/s", successRate)
	least := minRateShare * float64(t.options.rate)
	result.Verdicts = append(result.Verdicts, verdict{"The cluster keeps up with -soak-rate", rate >= least, fmt.Sprintf("%.0f, at least %.0f", rate, least)})
	return result
}
