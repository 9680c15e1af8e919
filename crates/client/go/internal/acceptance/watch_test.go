package acceptance

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"

	"meridian.example/meridian"
)

func next[E meridian.Event](t *testing.T, watch *meridian.Watch) (none E) {
	t.Helper()
	for event, err := range watch.Events() {
		check(t, err)
		if event, ok := event.(E); ok {
			return event
		}
	}
	t.Fatal("the watch ended")
	return none
}

func (c *cluster) testWatch(t *testing.T) {
	ctx, table := patiently(t), c.table(t, meridian.TableOptions{})
	short, cancel := context.WithCancel(ctx)
	watch := must(table.Watch(short, meridian.WatchOptions{}))(t)
	cursor := next[meridian.Checkpoint](t, watch).Cursor
	cancel()
	failsWith(t, errorOf(meridian.Collect(watch.Events())), context.Canceled)

	check(t, table.Put(ctx, "missed", nil))
	other := c.client(t, "eu-1")
	watch = must(other.Table(table.Name()).Watch(ctx, meridian.WatchOptions{Cursor: cursor}))(t)
	equal(t, next[meridian.Change](t, watch).Key, "missed")
	check(t, table.Delete(ctx, "missed"))
	eventually(t, "the delete arrives", func() bool { return next[meridian.Change](t, watch).Deleted })

	failsWith(t, errorOf(other.Table("app.none").Watch(ctx, meridian.WatchOptions{})), meridian.ErrUnknownTable)
	other.Close()
	failsWith(t, errorOf(meridian.Collect(watch.Events())), meridian.ErrClosed)
	failsWith(t, other.Table(table.Name()).Put(ctx, "k", nil), meridian.ErrClosed)
}

func (c *cluster) testDeltas(t *testing.T) {
	ctx, table := patiently(t), c.table(t, meridian.TableOptions{Merge: "union-json"}).At(meridian.All)
	check(t, table.Put(ctx, "k", []byte("[1]")))
	watch := must(table.Watch(ctx, meridian.WatchOptions{Key: "k", Deltas: true}))(t)
	equal(t, next[meridian.Change](t, watch).Delta, false)
	check(t, table.Put(ctx, "k", []byte("[2]")))
	change := next[meridian.Change](t, watch)
	equal(t, change.Delta, true)
	equal(t, string(change.Values[0].Data), "[2]")
}

func (c *cluster) testStream(t *testing.T) {
	ctx, table := patiently(t), c.table(t, meridian.TableOptions{Policy: meridian.Typed}).At(meridian.All)
	watch := must(table.Watch(ctx, meridian.WatchOptions{}))(t)
	redis := must(net.Dial("tcp", c.Node(t, "us-1").RESP))(t)
	defer redis.Close()
	value := strings.Repeat("x", 200)
	must(fmt.Fprintf(redis, "SELECT %s\r\nXADD log 300-1 a %s\r\n", table.Name(), value))(t)

	want := []meridian.StreamEntry{{ID: "300-1", Fields: []meridian.FieldValue{{Name: "a", Value: []byte(value)}}}}
	watched := next[meridian.Change](t, watch).Entries
	equal(t, len(watched), 1)
	watched[0].Origin = 0
	equal(t, watched, want)
	equal(t, must(meridian.Collect(table.StreamEntries(ctx, "log", "", "300")))(t), want)
	equal(t, must(meridian.Collect(table.StreamEntries(ctx, "log", "(300-1", "")))(t), nil)
	equal(t, must(table.Type(ctx, "log"))(t), "stream")
	failsWith(t, errorOf(table.Type(ctx, "none")), meridian.ErrNotFound)
	failsWith(t, errorOf(table.Register("log").Get(ctx)), meridian.ErrWrongType)
}
