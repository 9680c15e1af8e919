package acceptance

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"meridian.example/meridian"
)

// A runner maps the operations of the conformance cases to calls.
type runner struct {
	table *meridian.Table
	row   meridian.Row
	item  meridian.Item
}

func (r *runner) run(ctx context.Context, name string, a []any) (any, error) {
	switch family, method, _ := strings.Cut(name, "."); family {
	case name:
		return r.plain(ctx, name, a)
	case "sort_key":
		return runSortKey(method, sortKey(a[0]))
	case "items":
		return r.items(ctx, method, text(a[0]), a[1:])
	case "index":
		return r.index(ctx, method, a)
	case "map":
		return runMap(ctx, r.table.Map(text(a[0])), method, a[1:])
	case "sorted_set":
		return runSortedSet(ctx, r.table.SortedSet(text(a[0])), method, a[1:])
	case "list":
		return runList(ctx, r.table.List(text(a[0])), method, a[1:])
	case "bounded":
		return r.bounded(ctx, method, text(a[0]), a[1:])
	}
	return r.typed(ctx, name, a[0], a[1:])
}

func unknown(name string) error { return fmt.Errorf("unknown operation %q", name) }

func (r *runner) plain(ctx context.Context, name string, a []any) (_ any, err error) {
	switch t := r.table; name {
	case "get":
		r.row, err = t.Get(ctx, text(a[0]))
		return r.row, err
	case "expires":
		row, err := t.Get(ctx, text(a[0]))
		return each(row.Values, expires), err
	case "put":
		return true, t.Put(ctx, text(a[0]), data(a[1]))
	case "put_after":
		return true, t.Put(ctx, text(a[0]), data(a[1]), meridian.Replacing(r.row.Context))
	case "put_if_absent":
		if err = t.Put(ctx, text(a[0]), data(a[1]), meridian.IfAbsent()); errors.Is(err, meridian.ErrConditionFailed) {
			return false, nil
		}
		return true, err
	case "delete":
		return true, t.Delete(ctx, text(a[0]))
	case "delete_after":
		return true, t.Delete(ctx, text(a[0]), meridian.Replacing(r.row.Context))
	case "touch":
		if a[1] == nil {
			return t.Persist(ctx, text(a[0]))
		}
		return t.Expire(ctx, text(a[0]), time.Duration(integer(a[1]))*time.Second)
	case "append":
		return meridian.Update(ctx, t, text(a[0]), meridian.Bytes(), func(old [][]byte) ([]byte, error) {
			slices.SortFunc(old, bytes.Compare)
			return append(bytes.Join(old, nil), data(a[1])...), nil
		})
	case "update_delete":
		return meridian.Update(ctx, t, text(a[0]), meridian.Bytes(), func([][]byte) ([]byte, error) {
			return nil, meridian.ErrDeleteKey
		})
	case "multi_get":
		return t.MultiGet(ctx, texts(a[0])...)
	case "batch":
		writes := each(a[0].([]any), write)
		return slices.Repeat([]bool{true}, len(writes)), t.Batch(ctx, writes...)
	case "atomic_batch":
		return nil, t.AtomicBatch(ctx, each(a[0].([]any), write)...)
	case "commit":
		return r.commit(ctx, a)
	case "scan":
		rows, err := meridian.Collect(t.Scan(ctx, meridian.ScanOptions{Prefix: text(a[0]), PageSize: 2}))
		return slices.Sorted(slices.Values(each(rows, keyOf))), err
	case "watch":
		state := map[string][]string{}
		return state, r.initial(ctx, meridian.WatchOptions{Prefix: text(a[0])}, func(c meridian.Change) {
			state[c.Key] = siblings(c.Values)
		})
	}
	return nil, unknown(name)
}

func expires(v meridian.Value) bool { return !v.Expires.IsZero() }
func keyOf(row meridian.Row) string { return row.Key }

func write(v any) meridian.Write {
	pair := v.([]any)
	if pair[1] == nil {
		return meridian.Delete(text(pair[0]))
	}
	return meridian.Put(text(pair[0]), data(pair[1]))
}

func (r *runner) initial(ctx context.Context, options meridian.WatchOptions, onChange func(meridian.Change)) error {
	options.Initial = true
	watch, err := r.table.Watch(ctx, options)
	if err != nil {
		return err
	}
	for event, err := range watch.Events() {
		if err != nil {
			return err
		}
		if change, ok := event.(meridian.Change); ok {
			onChange(change)
		} else if event.(meridian.Checkpoint).InitialDone {
			watch.Close()
		}
	}
	return nil
}

func (r *runner) index(ctx context.Context, method string, a []any) (any, error) {
	if method == "list" {
		return r.table.Indexes(ctx)
	}
	switch index := r.table.Index(text(a[0])); method {
	case "create":
		return nil, index.Create(ctx, meridian.IndexOptions{Field: text(a[1])})
	case "wait":
		return nil, index.Wait(ctx)
	case "drop":
		return nil, index.Drop(ctx)
	case "items":
		rows, err := meridian.Collect(index.Query(ctx, meridian.IndexQuery{Eq: a[1]}))
		return each(rows, func(row meridian.Row) []any { return []any{row.Key, string(row.SortKey), row.Version != ""} }), err
	case "query":
		o := a[1].(object)
		q := meridian.IndexQuery{Eq: o["eq"], Gt: o["gt"], Gte: o["gte"], Lt: o["lt"], Lte: o["lte"], PageSize: 2}
		rows, err := take(index.Query(ctx, q), o["limit"])
		return each(rows, keyOf), err
	}
	return nil, unknown(method)
}

func take[T any](seq iter.Seq2[T, error], limit any) (items []T, _ error) {
	for item, err := range seq {
		if err != nil || limit == float64(len(items)) {
			return items, err
		}
		items = append(items, item)
	}
	return items, nil
}
