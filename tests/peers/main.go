// Command peers measures Meridian beside Redis, Kvrocks, etcd and Cassandra on one machine. It starts every
// server itself, interleaves the rounds, and prints medians and ratios.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

// A bench holds the settings of a run.
type bench struct {
	binary    string
	rounds    int
	duration  time.Duration
	requests  int
	keys      int
	megabytes int
	nodes     int
	warmup    time.Duration
	loads     regexp.Regexp
	// settings holds the --set options of `meridian dev`.
	settings []string
	// runs counts the runs of `meridian bench`.
	runs int
	soak soakOptions
}

// A suite measures its servers, which end with its sandbox.
type suite func(*bench, *sandbox) ([]table, error)

var suites = map[string]suite{
	"node":         compareNode,
	"instructions": countInstructions,
	"merges":       measureMergedReads,
	"lists":        measureLists,
	"replicated":   compareReplicated,
	"datacenters":  compareDatacenters,
	"protocols":    compareProtocols,
	"clients":      compareClients,
	"scaling":      compareScaling,
	"documents":    compareDocuments,
	"wan":          measureWAN,
	"cluster":      compareCluster,
	"growth":       measureGrowth,
	"memory":       measureMemory,
	"overload":     measureOverload,
	"streams":      compareStreams,
	"jobs":         compareJobs,
	"routing":      compareRouting,
	"topology":     measureTopology,
	"large":        measureLarge,
	"soak":         soakCluster,
}

func allSuites() string {
	return strings.Join(slices.Sorted(maps.Keys(suites)), ",")
}

// defaultSuites leaves out the one that takes hours.
func defaultSuites() string {
	return strings.Replace(allSuites(), ",soak", "", 1)
}

func main() {
	log.SetFlags(log.Ltime)
	var b bench
	names := flag.String("suites", defaultSuites(), "the suites to run, separated by commas; soak runs only if it is named")
	asJSON := flag.Bool("json", false, "print JSON instead of tables")
	flag.IntVar(&b.rounds, "rounds", 3, "rounds per figure, of which the median is reported")
	flag.DurationVar(&b.duration, "duration", 10*time.Second, "length of a timed round")
	flag.IntVar(&b.requests, "requests", 100_000, "requests per round of redis-benchmark and of the TypeScript client; a tenth for Python, and three times as many with pipelining")
	flag.IntVar(&b.keys, "keys", 100_000, "distinct keys; the growth suite uses 3 and 30 times as many, LOCAL_SERIAL and the datacenters, protocols, clients and scaling suites a twentieth")
	flag.IntVar(&b.megabytes, "megabytes", 1000, "data in the topology suite; the large suite loads this and ten times as much")
	flag.IntVar(&b.nodes, "nodes", 12, "nodes in the scaling suite, a multiple of 3")
	flag.IntVar(&clients, "clients", clients, "concurrent clients, in the suites that compare stores or datacenters")
	flag.IntVar(&valueBytes, "value-bytes", valueBytes, "size of a value, in the suites that compare stores or datacenters")
	flag.Func("set", "a node setting as `KEY=VALUE`, for the replicated, datacenters, protocols, clients, scaling, documents, wan and soak suites; can be repeated", func(setting string) error {
		b.settings = append(b.settings, "--set="+setting)
		return nil
	})
	flag.DurationVar(&b.warmup, "warmup", 20*time.Minute, "the longest time to warm Cassandra up")
	flag.TextVar(&b.loads, "loads", regexp.MustCompile(""), "a regular expression that selects loads of the memory and documents suites")
	b.soak.register()
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: peers [options] MERIDIAN_BINARY")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() != 1 || b.rounds < 1 || b.requests < 1 || b.keys < 2 || b.megabytes < 1 || b.nodes < 3 || b.nodes%3 != 0 || b.duration <= 0 || clients < 1 || valueBytes < 1 || !b.soak.isValid() {
		flag.Usage()
		os.Exit(2)
	}
	b.binary = flag.Arg(0)
	if err := b.run(strings.Split(*names, ","), *asJSON); err != nil {
		log.Fatal(err)
	}
}

func (b *bench) run(names []string, asJSON bool) error {
	if _, err := exec.LookPath(b.binary); err != nil {
		return err
	}
	for _, name := range names {
		if suites[name] == nil {
			return fmt.Errorf("unknown suite %q; the suites are %s", name, allSuites())
		}
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var all []table
	for _, name := range names {
		box, err := newSandbox(ctx)
		if err != nil {
			return err
		}
		tables, err := suites[name](b, box)
		box.close()
		if err != nil {
			return fmt.Errorf("suite %s: %w", name, err)
		}
		if !asJSON {
			printTables(tables)
		}
		all = append(all, tables...)
	}
	if asJSON {
		if err := printJSON(all); err != nil {
			return err
		}
	}
	return unmet(all)
}
