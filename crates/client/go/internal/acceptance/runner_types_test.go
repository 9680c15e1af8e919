package acceptance

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"meridian.example/meridian"
)

func (r *runner) typed(ctx context.Context, name string, target any, a []any) (any, error) {
	t, key := r.table, ""
	var counter meridian.Counter
	var flag meridian.Flag
	var set meridian.Set
	if pair, ok := target.([]any); ok {
		field := t.Map(text(pair[0])).Field(text(pair[1]))
		counter, flag, set = field.Counter(), field.Flag(), field.Set()
	} else {
		key = text(target)
		counter, flag, set = t.Counter(key), t.Flag(key), t.Set(key)
	}
	switch name {
	case "counter.get":
		return counter.Get(ctx)
	case "counter.increment":
		return counter.Increment(ctx, decimal(a[0]))
	case "counter.increment_float":
		value, err := counter.IncrementFloat(ctx, a[0].(float64))
		return fmt.Sprint(value), err
	case "grow_only_counter.get":
		return t.GrowOnlyCounter(key).Get(ctx)
	case "grow_only_counter.increment":
		return t.GrowOnlyCounter(key).Increment(ctx, uint32(integer(a[0])))
	case "register.get":
		return t.Register(key).Get(ctx)
	case "register.set":
		return nil, t.Register(key).Set(ctx, data(a[0]))
	case "flag.get":
		return flag.Get(ctx)
	case "flag.set":
		return nil, flag.Set(ctx, a[0].(bool))
	case "set.add":
		return set.Add(ctx, texts(a[0])...)
	case "set.remove":
		return set.Remove(ctx, texts(a[0])...)
	case "set.contains":
		return set.Contains(ctx, text(a[0]))
	case "set.count":
		return set.Count(ctx)
	case "set.members":
		return sorted(meridian.Collect(set.Members(ctx)))
	case "set.pop":
		return sorted(set.Pop(ctx, integer(a[0])))
	case "grow_only_set.add":
		return t.GrowOnlySet(key).Add(ctx, texts(a[0])...)
	case "grow_only_set.members":
		return sorted(meridian.Collect(t.GrowOnlySet(key).Members(ctx)))
	case "hyperloglog.add":
		return nil, t.HyperLogLog(key).Add(ctx, texts(a[0])...)
	case "hyperloglog.estimate":
		return t.HyperLogLog(key).Estimate(ctx)
	}
	return nil, unknown(name)
}

func sorted(names []string, err error) ([]string, error) {
	slices.Sort(names)
	return names, err
}

func runMap(ctx context.Context, m meridian.Map, name string, a []any) (any, error) {
	switch name {
	case "set":
		values := map[string][]byte{}
		for _, pair := range each(a[0].([]any), texts) {
			values[pair[0]] = []byte(pair[1])
		}
		return m.Set(ctx, values)
	case "get":
		return m.Get(ctx, text(a[0]))
	case "fields":
		fields, err := meridian.Collect(m.Fields(ctx))
		slices.SortFunc(fields, func(a, b meridian.FieldValue) int { return cmp.Compare(a.Name, b.Name) })
		return fields, err
	case "remove":
		return m.Remove(ctx, texts(a[0])...)
	case "count":
		return m.Count(ctx)
	}
	return nil, unknown(name)
}

func runSortedSet(ctx context.Context, s meridian.SortedSet, name string, a []any) (any, error) {
	switch name {
	case "add":
		return s.Add(ctx, each(a[0].([]any), func(pair any) meridian.Scored {
			return meridian.Scored{Member: text(pair.([]any)[0]), Score: pair.([]any)[1].(float64)}
		})...)
	case "increment":
		return s.Increment(ctx, text(a[0]), a[1].(float64))
	case "score":
		return s.Score(ctx, text(a[0]))
	case "range":
		var r meridian.ScoreRange
		err := json.Unmarshal(parsed(json.Marshal(a[0])), &r)
		return s.Range(ctx, parsed(r, err))
	case "remove":
		return s.Remove(ctx, texts(a[0])...)
	case "pop":
		return s.PopMin(ctx, integer(a[0]))
	case "count":
		return s.Count(ctx)
	}
	return nil, unknown(name)
}

func runList(ctx context.Context, l meridian.List, name string, a []any) (any, error) {
	switch name {
	case "push":
		sides := map[any]meridian.Side{"left": meridian.Left, "right": meridian.Right}
		return l.Push(ctx, sides[a[1]], each(a[0].([]any), data)...)
	case "insert":
		return l.Insert(ctx, meridian.Right, data(a[0]), data(a[1]))
	case "set":
		return l.Set(ctx, integer(a[0]), data(a[1]))
	case "range":
		return l.Range(ctx, integer(a[0]), integer(a[1]))
	case "remove":
		return l.Remove(ctx, meridian.Left, data(a[0]), -1)
	case "move":
		return l.Move(ctx, meridian.Left, text(a[0]), meridian.Right)
	case "trim":
		return l.Trim(ctx, integer(a[0]), integer(a[1]))
	case "pop":
		return l.Pop(ctx, meridian.Left, integer(a[0]))
	case "count":
		return l.Count(ctx)
	}
	return nil, unknown(name)
}

func (r *runner) bounded(ctx context.Context, name, key string, a []any) (any, error) {
	switch counter := r.table.BoundedCounter(key); name {
	case "get":
		state, err := counter.Get(ctx)
		var sum int64
		for _, share := range state.Shares {
			sum += int64(share)
		}
		return []int64{state.Value, state.Bound, sum}, err
	case "increment":
		if len(a) > 1 {
			counter = counter.WithBound(decimal(a[1]))
		}
		state, err := counter.Increment(ctx, decimal(a[0]))
		return state.Value, err
	case "decrement":
		state, err := counter.Decrement(ctx, decimal(a[0]))
		if errors.Is(err, meridian.ErrSoldOut) {
			return "sold_out", nil
		}
		return state.Value, err
	case "watch":
		var state meridian.BoundedState
		err := r.initial(ctx, meridian.WatchOptions{Key: key}, func(c meridian.Change) { state = *c.Bounded })
		return []int64{state.Value, state.Bound}, err
	}
	return nil, unknown(name)
}
