package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand"
	"time"

	sdk "meridian.example/meridian"
	"meridian.example/meridian/sortkey"
)

const (
	mergedPolicy = "merge:deep-merge-json"
	fieldBytes   = 50
	// A steady load is measured again after this long, when its key has a history.
	steadyTime     = 40 * time.Second
	steadyRequests = 50 // Per second.
)

// A documentLoad repeats a step on a table with its policy, and on an lww table.
type documentLoad struct {
	name, policy string
	keys, bytes  int
	// writes is how often each document is written first.
	writes   int
	step     func(documents, context.Context, int, string) error
	isSteady bool
	// isItem makes each document the only item of a partition.
	isItem bool
}

var documentLoads = []documentLoad{
	{name: "Get of a hot key", policy: mergedPolicy, keys: 1, bytes: 1000, writes: 100, step: documents.read},
	{name: "Put and get of a hot key", policy: mergedPolicy, keys: 1, bytes: 1000, writes: 1, step: documents.writeAndRead},
	{name: "Get of a hot item", policy: mergedPolicy, keys: 1, bytes: 1000, writes: 100, step: documents.read, isItem: true},
	{name: "Put and get of a hot item", policy: mergedPolicy, keys: 1, bytes: 1000, writes: 1, step: documents.writeAndRead, isItem: true},
	{name: "Read-modify-write of a hot 20 KB key with siblings", policy: "siblings", keys: 1, bytes: 20_000, writes: 1, step: documents.rewrite},
	// Together these documents exceed the merge cache.
	{name: "Get of unchanged 20 KB documents", policy: mergedPolicy, keys: 300, bytes: 20_000, writes: 3, step: documents.read},
	{name: "Steady changes and gets", policy: mergedPolicy, keys: 1, bytes: 1000, writes: 1, step: documents.changeSteadily, isSteady: true},
}

// documents are JSON objects with fixed fields, so a merged one does not grow.
type documents struct {
	sdkStore
	fields           int
	isMerged, isItem bool
}

var documentSortKey = sortkey.Raw("document")

func (d documents) write(ctx context.Context, table *sdk.Table, key string, fields int) error {
	if d.isItem {
		return table.Partition(key).Put(ctx, documentSortKey, d.encode(fields))
	}
	return table.Put(ctx, key, d.encode(fields))
}

// encode gives some fields a new greatest value.
func (d documents) encode(fields int) []byte {
	object := map[string]string{}
	for _, field := range rand.Perm(d.fields)[:fields] {
		object[fmt.Sprintf("f%04d", field)] = fmt.Sprintf("%d-%019d", time.Now().UnixNano(), rand.Int63())
	}
	text, _ := json.Marshal(object)
	return text
}

func (d documents) read(ctx context.Context, client int, key string) error {
	if d.isItem {
		item, err := d.table(client).Partition(key).Get(ctx, documentSortKey)
		if err == nil {
			_, err = item.Value()
		}
		return err
	}
	_, err := d.get(ctx, client, key)
	return err
}

func (d documents) writeAndRead(ctx context.Context, client int, key string) error {
	return errors.Join(d.write(ctx, d.table(client), key, d.fields), d.read(ctx, client, key))
}

func (d documents) rewrite(ctx context.Context, client int, key string) error {
	row, err := d.table(client).Get(ctx, key)
	if err != nil {
		return err
	}
	return d.table(client).Put(ctx, key, d.encode(d.fields), sdk.Replacing(row.Context))
}

// changeSteadily writes two fields of a merged document, or else all of it.
func (d documents) changeSteadily(ctx context.Context, client int, key string) error {
	time.Sleep(time.Duration(rand.Int63n(int64(2*time.Second) * int64(clients) / steadyRequests)))
	fields := d.fields
	if d.isMerged {
		fields = 2
	}
	return errors.Join(d.write(ctx, d.table(client), key, fields), d.read(ctx, client, key))
}

// A stepStore runs a step for each put of the load generator.
type stepStore struct {
	documents
	step func(documents, context.Context, int, string) error
}

func (s stepStore) put(ctx context.Context, client int, key string, _ []byte) error {
	return s.step(s.documents, ctx, client, key)
}

// A documentMeter measures the loads on one cluster.
type documentMeter struct {
	*bench
	box     *sandbox
	cluster *meridian
	// idleShare is the CPU time that the idle cluster uses per second, which would hide that of a slow load.
	idleShare float64
	results   table
}

// compareDocuments measures merged documents beside lww, with Go SDK clients in three datacenters.
func compareDocuments(b *bench, s *sandbox) ([]table, error) {
	cluster, err := b.startMeridian(s, "three-dc", append([]string{"--wan"}, b.settings...)...)
	if err != nil {
		return nil, err
	}
	m := documentMeter{bench: b, box: s, cluster: cluster, results: table{Title: "Documents in three datacenters", Columns: []string{"Merged", "lww"}}}
	s.wait(wanSettleTime)
	before, err := cpuTime(cluster.pids())
	if err != nil {
		return nil, err
	}
	s.wait(b.duration)
	after, err := cpuTime(cluster.pids())
	m.idleShare = float64(after-before) / float64(b.duration)
	for n, load := range documentLoads {
		if err == nil && b.loads.MatchString(load.name) {
			err = m.compare(load, fmt.Sprint("app.documents", n))
		}
	}
	return []table{m.results}, err
}

func (m *documentMeter) compare(load documentLoad, name string) error {
	for column, policy := range []string{load.policy, "lww"} {
		log.Printf("%s: %s", load.name, policy)
		table := fmt.Sprint(name, "-", column)
		target, err := m.prepare(load, table, policy)
		if err == nil {
			err = m.runRounds(load, load.name, column, target)
		}
		if err == nil && load.isSteady {
			if _, err = runLoad(m.box.ctx, target, uniformKeys(load.keys), 0, steadyTime); err == nil {
				err = m.runRounds(load, fmt.Sprint("The same after ", steadyTime), column, target)
			}
		}
		if err == nil {
			// Its background work would count towards the next load.
			err = m.commands(m.box, m.cluster, "table drop "+table+" --yes --timeout 1m")
		}
		if err != nil {
			return fmt.Errorf("%s, %s: %w", load.name, policy, err)
		}
	}
	return nil
}

// prepare creates and fills a table.
func (m *documentMeter) prepare(load documentLoad, table, policy string) (*subject, error) {
	create := "table create " + table + " --timeout 1m --policy " + policy
	if load.isItem {
		create += " --sort-key"
	}
	if err := m.commands(m.box, m.cluster, create); err != nil {
		return nil, err
	}
	tables, err := connectSDK(m.box, m.cluster, table)
	if err != nil {
		return nil, err
	}
	d := documents{tables, load.bytes / fieldBytes, policy == mergedPolicy, load.isItem}
	everywhere := stepStore{d, func(d documents, ctx context.Context, client int, key string) (err error) {
		for n := 0; n < load.writes && err == nil; n++ {
			err = d.write(ctx, d.table(client).At(sdk.EachQuorum), key, d.fields)
		}
		return err
	}}
	if err := fill(m.box.ctx, everywhere, load.keys, 0); err != nil {
		return nil, err
	}
	target := &subject{"Meridian", policy, stepStore{d, load.step}, m.cluster.pids()}
	_, err = target.cpuTimeOnceIdle(m.box)
	return target, err
}

func (m *documentMeter) runRounds(load documentLoad, figure string, column int, target *subject) error {
	for range m.rounds {
		before, start := m.mergedValues(), time.Now()
		done, cpu, err := comparison{keys: load.keys}.measure(m.box, target, m.duration)
		if err != nil {
			return err
		}
		cpu -= time.Duration(m.idleShare * float64(time.Since(start)))
		m.results.add(figure+", CPU µs", column, float64(cpu.Microseconds())/float64(done.successes))
		m.results.add(figure+", steps/s", column, done.perSecond)
		if load.policy == mergedPolicy {
			m.results.add(figure+", values merged", column, (m.mergedValues()-before)/float64(done.successes))
		}
	}
	return nil
}

// mergedValues counts the values that the nodes have passed to merge functions.
func (m *documentMeter) mergedValues() (sum float64) {
	for _, node := range m.cluster.Nodes {
		// A node lacks the metric until it has called a function.
		if values, err := readMetric(node.Rest, "meridian_merged_siblings_total"); err == nil {
			sum += values
		}
	}
	return sum
}
