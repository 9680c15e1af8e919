package meridian

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"

	pb "meridian.example/meridian/meridianpb"
	"meridian.example/meridian/sortkey"
)

// A Partition holds the items that share a key, in a table with sort keys.
type Partition struct {
	table *Table
	key   string
}

// Partition returns the items with this partition key.
func (t *Table) Partition(key string) Partition { return Partition{t, key} }

// Get reads an item, or fails with [ErrNotFound].
func (p Partition) Get(ctx context.Context, key sortkey.Key) (Item, error) {
	encoded, err := encodeSortKey(key)
	if err != nil {
		return Item{}, err
	}
	page, err := p.read(ctx, &pb.ReadItemsRequest{Range: &pb.SortKeyRange{Equals: encoded}})
	if len(page.Items) == 0 {
		return Item{}, cmp.Or(err, ErrNotFound)
	}
	return page.Items[0], nil
}

// GetMany reads several items. It returns those that exist, in the order of their sort keys.
func (p Partition) GetMany(ctx context.Context, keys ...sortkey.Key) (_ []Item, err error) {
	if len(keys) == 0 {
		return nil, nil
	}
	wanted := make([][]byte, len(keys))
	for i, key := range keys {
		if wanted[i], err = encodeSortKey(key); err != nil {
			return nil, err
		}
	}
	return Collect(paged(func(cursor []byte) (Page[Item], error) {
		return p.read(ctx, &pb.ReadItemsRequest{SortKeys: wanted, Cursor: cursor})
	}))
}

// Count returns the number of items in a range.
func (p Partition) Count(ctx context.Context, r Range) (count uint64, _ error) {
	bounds, err := r.encode()
	if err != nil {
		return 0, err
	}
	var cursor []byte
	for {
		page, err := p.send(ctx, &pb.ReadItemsRequest{Range: bounds, CountOnly: true, Cursor: cursor})
		if err != nil {
			return 0, err
		}
		count += page.Count
		if cursor = page.Next; cursor == nil {
			return count, nil
		}
	}
}

// Put writes an item. In a siblings table it adds a sibling, unless it has the option [Replacing]
// or [IfVersion].
func (p Partition) Put(ctx context.Context, key sortkey.Key, value []byte, options ...WriteOption) error {
	return p.Batch(ctx, PutItem(key, value, options...))
}

// Delete deletes the values given by [Replacing], or else all values of an item.
func (p Partition) Delete(ctx context.Context, key sortkey.Key, options ...WriteOption) error {
	return p.Batch(ctx, DeleteItem(key, options...))
}

// Expire makes an item expire after ttl, and reports whether it exists.
func (p Partition) Expire(ctx context.Context, key sortkey.Key, ttl time.Duration) (bool, error) {
	return existed(p.Batch(ctx, TouchItem(key, IfPresent(), TTL(ttl))))
}

// Persist removes the expiry of an item, and reports whether it exists.
func (p Partition) Persist(ctx context.Context, key sortkey.Key) (bool, error) {
	return existed(p.Batch(ctx, TouchItem(key, IfPresent())))
}

func existed(err error) (bool, error) {
	if errors.Is(err, ErrConditionFailed) && !errors.Is(err, ErrOutcomeUnknown) {
		return false, nil
	}
	return err == nil, err
}

// DeleteRange deletes the items in a range. Concurrently written items remain.
func (p Partition) DeleteRange(ctx context.Context, r Range) error {
	return p.Batch(ctx, DeleteRange(r))
}

// Batch applies all writes in order. If a condition does not hold beforehand, it applies none and
// returns a [*ConditionError].
func (p Partition) Batch(ctx context.Context, writes ...ItemWrite) error {
	if len(writes) == 0 {
		return nil
	}
	c := p.table.call(pb.Items_Write_FullMethodName, p.key, idempotent)
	request := &pb.WriteItemsRequest{Table: p.table.name, Partition: []byte(p.key), Consistency: p.table.level, WriteId: newWriteID()}
	for _, write := range writes {
		m := write.message
		if err := write.check(); err != nil {
			return err
		}
		// At a replica without the write id, a condition could fail on the first attempt's own
		// write, and a touch or the delete of a range would affect newer items too.
		if m.Condition != pb.Condition_CONDITION_NONE || m.IfVersion != nil || m.GetTouch() || m.GetDeleteRange() != nil {
			c.safety = identified
		}
		request.Writes = append(request.Writes, m)
	}
	done, err := send[pb.WriteItemsResponse](ctx, c, request)
	if err == nil && !done.Applied {
		return c.refused(newConditionError(done.Failed))
	}
	return err
}

// An ItemQuery selects items of a partition. The zero value selects all.
type ItemQuery struct {
	Range    Range
	Reverse  bool
	PageSize uint32 // Zero means 100.
}

// Query iterates over items in the order of their sort keys.
func (p Partition) Query(ctx context.Context, q ItemQuery) iter.Seq2[Item, error] {
	return paged(func(cursor []byte) (Page[Item], error) { return p.QueryPage(ctx, q, cursor) })
}

// QueryPage reads one page of a query. The first page has a nil cursor.
func (p Partition) QueryPage(ctx context.Context, q ItemQuery, cursor []byte) (Page[Item], error) {
	bounds, err := q.Range.encode()
	if err != nil {
		return Page[Item]{}, err
	}
	return p.read(ctx, &pb.ReadItemsRequest{Range: bounds, Reverse: q.Reverse, Limit: q.PageSize, Cursor: cursor})
}

func (p Partition) read(ctx context.Context, request *pb.ReadItemsRequest) (Page[Item], error) {
	page, err := p.send(ctx, request)
	return Page[Item]{convert(page.GetItems(), newItem), page.GetNext()}, err
}

func (p Partition) send(ctx context.Context, request *pb.ReadItemsRequest) (*pb.ReadItemsResponse, error) {
	request.Table, request.Consistency = p.table.name, p.table.level
	request.Partition, request.WithContext = []byte(p.key), true
	return send[pb.ReadItemsResponse](ctx, p.table.call(pb.Items_Read_FullMethodName, p.key, readOnly), request)
}
