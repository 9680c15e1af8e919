package acceptance

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"meridian.example/meridian"
	"meridian.example/meridian/sortkey"
)

func runSortKey(method string, key sortkey.Key) (any, error) {
	raw := parsed(key.Encode())
	switch tuple, err := raw.Decode(); method {
	case "is_tuple":
		return err == nil, nil
	case "encode":
		if again := parsed(tuple.Encode()); again != raw {
			return nil, fmt.Errorf("%x became %x", raw, again)
		}
		return fmt.Sprintf("%x", raw), err
	}
	return nil, unknown(method)
}

func (r *runner) items(ctx context.Context, method, key string, a []any) (_ any, err error) {
	switch p := r.table.Partition(key); method {
	case "get":
		r.item, err = p.Get(ctx, sortKey(a[0]))
		return siblings(r.item.Values), err
	case "expires":
		item, err := p.Get(ctx, sortKey(a[0]))
		return each(item.Values, expires), err
	case "get_many":
		items, err := p.GetMany(ctx, each(a[0].([]any), sortKey)...)
		return each(items, func(i meridian.Item) []string { return siblings(i.Values) }), err
	case "count":
		return p.Count(ctx, itemRange(a[0].(object)))
	case "touch":
		if a[1] == nil {
			return p.Persist(ctx, sortKey(a[0]))
		}
		return p.Expire(ctx, sortKey(a[0]), time.Duration(integer(a[1]))*time.Second)
	case "put":
		return true, p.Put(ctx, sortKey(a[0]), data(a[1]))
	case "delete":
		return true, p.Delete(ctx, sortKey(a[0]))
	case "delete_range":
		return nil, p.DeleteRange(ctx, itemRange(a[0].(object)))
	case "range":
		o := a[0].(object)
		items, err := take(p.Query(ctx, meridian.ItemQuery{Range: itemRange(o), Reverse: o["reverse"] == true, PageSize: 2}), o["limit"])
		return slices.Concat(each(items, func(i meridian.Item) []string { return siblings(i.Values) })...), err
	case "batch":
		var refusal *meridian.ConditionError
		if err = p.Batch(ctx, each(a[0].([]any), r.itemWrite)...); errors.As(err, &refusal) {
			return refusal.Failed, nil
		}
		return []int{}, err
	case "watch":
		state := map[string][]string{}
		return state, r.initial(ctx, meridian.WatchOptions{Key: key}, func(c meridian.Change) {
			for _, item := range c.Items {
				if state[string(item.SortKey)] = siblings(item.Values); len(item.Values) == 0 {
					delete(state, string(item.SortKey))
				}
			}
		})
	}
	return nil, unknown(method)
}

func (r *runner) commit(ctx context.Context, steps []any) (any, error) {
	err := r.table.AtomicBatch(ctx, each(steps, func(v any) meridian.Write {
		switch o := v.(object); {
		case o["add"] != nil:
			return meridian.AddBounded(text(o["key"]), int64(integer(o["add"]))).In(r.table.Name() + "-stock")
		case o["item"] != nil:
			return r.itemWrite(o["item"]).InPartition(text(o["key"]))
		default:
			return write([]any{o["key"], o["put"]})
		}
	})...)
	var declined *meridian.ConditionError
	switch isDeclined := errors.As(err, &declined); {
	case isDeclined && errors.Is(err, meridian.ErrSoldOut):
		return []any{declined.Failed, "sold_out"}, nil
	case isDeclined && errors.Is(err, meridian.ErrConditionFailed):
		return []any{declined.Failed, nil}, nil
	}
	return []any{[]int{}, nil}, err
}

func itemRange(o object) meridian.Range {
	return meridian.Range{Start: sortKey(o["start"]), End: sortKey(o["end"]), Prefix: sortKey(o["prefix"])}
}

func (r *runner) itemWrite(v any) meridian.ItemWrite {
	o := v.(object)
	seconds, _ := o["ttl"].(float64)
	var options []meridian.WriteOption
	for name, option := range map[string]meridian.WriteOption{
		"context":    meridian.Replacing(r.item.Context),
		"if_version": meridian.IfVersion(r.item.Version),
		"if_absent":  meridian.IfAbsent(),
		"if_present": meridian.IfPresent(),
		"ttl":        meridian.TTL(time.Duration(seconds) * time.Second),
	} {
		if o[name] != nil {
			options = append(options, option)
		}
	}
	switch key := sortKey(o["sort_key"]); {
	case o["delete_range"] != nil:
		return meridian.DeleteRange(itemRange(o["delete_range"].(object)))
	case o["put"] != nil:
		return meridian.PutItem(key, data(o["put"]), options...)
	case o["delete"] != nil:
		return meridian.DeleteItem(key, options...)
	default:
		return meridian.CheckItem(key, options...)
	}
}
