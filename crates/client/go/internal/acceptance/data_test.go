package acceptance

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"meridian.example/meridian"
	"meridian.example/meridian/sortkey"
)

func increment(siblings []int) (int, error) { return slices.Max(append(siblings, 0)) + 1, nil }

func concurrently(t *testing.T, count int, work func(int) error) {
	var group sync.WaitGroup
	errs := make([]error, count)
	for i := range count {
		group.Go(func() { errs[i] = work(i) })
	}
	group.Wait()
	check(t, errors.Join(errs...))
}

func (c *cluster) testUpdate(t *testing.T) {
	ctx, name, codec := patiently(t), c.table(t, meridian.TableOptions{}).Name(), meridian.JSON[int]()
	// With one node, an overloaded machine cannot turn a conflict into an unknown outcome.
	table := c.client(t, "eu-1").Table(name)
	concurrently(t, 12, func(int) error { return errorOf(meridian.Update(ctx, table, "n", codec, increment)) })
	abort := errors.New("abort")
	failsWith(t, errorOf(meridian.Update(ctx, table, "n", codec, func([]int) (int, error) { return 0, abort })), abort)
	equal(t, must(meridian.Update(ctx, table, "n", codec, increment))(t), 13)

	check(t, table.Put(ctx, "n", []byte("not JSON")))
	equal(t, errorOf(meridian.Update(ctx, table, "n", codec, increment)) != nil, true)
	failsWith(t, errorOf(must(table.Get(ctx, "n"))(t).Value()), meridian.ErrSiblings)

	conflict := must(table.Conflicts(ctx, ""))(t).Conflicts[0]
	equal(t, conflict.Key+" "+string(conflict.Versions[0].Value), "n not JSON")
	check(t, table.ResolveConflict(ctx, conflict.ID, 2))
	equal(t, string(must(must(table.Get(ctx, "n"))(t).Value())(t)), "13")
}

func (c *cluster) testSession(t *testing.T) {
	ctx, name := patiently(t), c.table(t, meridian.TableOptions{}).Name()
	session, eu := c.client(t, "us-1").Session(), c.client(t, "eu-1")
	c.Partition(t, "us", "eu")
	concurrently(t, 30, func(i int) error { return session.Table(name).Put(ctx, fmt.Sprint(i), []byte("v")) })
	resumed := eu.Session(session.Tokens()...).Table(name)
	_, err := resumed.Get(ctx, "7")
	c.Heal(t)
	failsWith(t, err, meridian.ErrSessionBehind)

	c.awaitHealth(t, name)
	var row meridian.Row
	eventually(t, "eu has caught up", func() bool {
		row, err = resumed.Get(ctx, "7")
		return !errors.Is(err, meridian.ErrSessionBehind)
	})
	check(t, err)
	equal(t, siblings(row.Values), []string{"v"})
}

func (c *cluster) testLargeResults(t *testing.T) {
	// One node suffices, and costs less.
	options := meridian.TableOptions{Policy: meridian.Typed, Replication: map[string]uint32{"eu": 1}}
	ctx := patiently(t)
	table := must(c.client(t, "eu-1").CreateTable(ctx, "large.keys", options))(t)
	options.Replication["us"] = 1
	failsWith(t, errorOf(c.client(t, "eu-1").CreateTable(ctx, "large.safe", options)), meridian.ErrInvalid)
	ranking := make([]meridian.Scored, 1002)
	for n := range ranking {
		ranking[n] = meridian.Scored{Member: strconv.Itoa(n), Score: float64(n)}
	}
	for half := range slices.Chunk(ranking, 501) {
		must(table.SortedSet("ranking").Add(ctx, half...))(t)
	}
	equal(t, must(table.SortedSet("ranking").Range(ctx, meridian.ScoreRange{}))(t), ranking)
	check(t, table.Put(ctx, "big", make([]byte, 5<<20)))
	for _, row := range must(table.MultiGet(ctx, slices.Repeat([]string{"big"}, 9)...))(t) {
		equal(t, len(must(row.Value())(t)), 5<<20)
	}

	var members []string
	for i := range 1500 {
		members = append(members, fmt.Sprintf("%04d", i))
	}
	set, sketch := table.Map("m").Field("").Set(), table.HyperLogLog("h")
	for chunk := range slices.Chunk(members, 500) {
		must(set.Add(ctx, chunk...))(t)
		check(t, sketch.Add(ctx, chunk...))
	}
	equal(t, must(meridian.Collect(set.Members(ctx)))(t), members)
	equal(t, must(meridian.Collect(table.Map("m").Fields(ctx)))(t), []meridian.FieldValue{{}})
	equal(t, math.Abs(float64(must(sketch.Estimate(ctx))(t))-1500) < 40, true)
}

func (c *cluster) testArguments(t *testing.T) {
	ctx, client := patiently(t), c.client(t, "us-1")
	table := c.table(t, meridian.TableOptions{Policy: meridian.Typed})
	for _, err := range []error{
		table.Put(ctx, "", nil),
		table.Put(ctx, "k", nil, meridian.TTL(0)),
		table.Put(ctx, "k", nil, meridian.IfVersion("1")),
		table.Put(ctx, "k", nil, meridian.IfAbsent(), meridian.IfPresent()),
		table.Delete(ctx, "k", meridian.IfPresent()),
		table.Batch(ctx, meridian.Put("k", nil, meridian.IfAbsent())),
		table.Batch(ctx, meridian.Delete("k").In("app.other")),
		table.Partition("p").Put(ctx, sortkey.Tuple{nil}, nil),
		client.Table("\xff.a").Put(ctx, "k", nil),
		errorOf(table.Set("s").Pop(ctx, -1)),
		errorOf(client.CreateTable(ctx, "app.bad", meridian.TableOptions{Compression: "zip"})),
		errorOf(client.CreateTable(ctx, table.Name(), meridian.TableOptions{Policy: meridian.LastWriteWins, IfNotExists: true})),
		errorOf(connect(t, meridian.Config{})),
		errorOf(connect(t, meridian.Config{Endpoints: []string{"http://" + c.Node(t, "us-1").GRPC}})),
		errorOf(connect(t, meridian.Config{Endpoints: []string{c.Node(t, "us-1").GRPC}, Datacenter: "mars"})),
	} {
		t.Log(err)
		failsWith(t, err, meridian.ErrInvalid)
	}

	check(t, errorOf(client.CreateTable(ctx, "app.times", meridian.TableOptions{SortKey: true})))
	times, whole := client.Table("app.times").Partition("p"), time.UnixMilli(7)
	check(t, times.Put(ctx, sortkey.Tuple{whole.Add(1)}, []byte("first")))
	failsWith(t, times.Put(ctx, sortkey.Tuple{whole.Add(2)}, []byte("other")), meridian.ErrInvalid)
	check(t, times.Put(ctx, sortkey.Tuple{whole}, []byte("by name")))

	must(table.List("l").Push(ctx, meridian.Right, nil, nil))(t)
	equal(t, must(table.List("l").Find(ctx, meridian.Right, nil))(t), 1)
	failsWith(t, errorOf(table.SortedSet("z").Add(ctx, meridian.Scored{Score: math.NaN()})), meridian.ErrNotCountable)
	scored := []meridian.Scored{{Member: "a", Score: 2}, {Member: "b", Score: 1}}
	must(table.SortedSet("z").Add(ctx, scored...))(t)
	equal(t, must(meridian.Collect(table.SortedSet("z").Members(ctx)))(t), scored)
	equal(t, must(table.SortedSet("z").PopMax(ctx, 1))(t), scored[:1])

	check(t, table.Put(ctx, "k", []byte("0.5"), meridian.TTL(time.Hour)))
	equal(t, must(table.Counter("k").GetFloat(ctx))(t), 0.5)
	failsWith(t, errorOf(table.Counter("k").Get(ctx)), meridian.ErrNotCountable)
	rows, err := table.MultiGet(ctx, "z", "k")
	failsWith(t, err, meridian.ErrWrongType)
	check(t, err.(*meridian.BatchError).Errors[1])
	equal(t, each(rows[1].Values, expires), []bool{true})
}

func (c *cluster) testMergeFault(t *testing.T) {
	ctx, key := patiently(t), "a; b=+\xff"
	table := c.table(t, meridian.TableOptions{
		Merge: "union-json", OnMergeFault: "lww", DefaultTTL: time.Hour, Settings: map[string]string{"block_size": "16KiB", "validate": "false"},
	}).At(meridian.All)
	check(t, table.Put(ctx, key, []byte("[1]")))
	check(t, table.Put(ctx, key, []byte("{}")))
	want := &meridian.MergeFault{Function: "union-json", Reason: "the function rejected the values: not a JSON array", Key: key, Keys: 1}
	row := must(table.Get(ctx, key))(t)
	equal(t, row.MergeFault, want)
	equal(t, each(row.Values, expires), []bool{true})
	watch := must(table.Watch(ctx, meridian.WatchOptions{Key: key, Initial: true}))(t)
	equal(t, next[meridian.Change](t, watch).MergeFault, want)

	// The update replaces two stored values that it reads as one.
	must(meridian.Update(ctx, table, key, meridian.Bytes(), func([][]byte) ([]byte, error) { return []byte("[2]"), nil }))(t)
	equal(t, must(table.Get(ctx, key))(t).MergeFault, nil)
}
