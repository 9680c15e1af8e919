package meridian

import (
	"context"
	"iter"
	"time"

	"google.golang.org/protobuf/proto"

	pb "meridian.example/meridian/meridianpb"
)

// A Table is a handle for a table at a consistency level. Keys are strings of arbitrary bytes.
type Table struct {
	client  *Client
	session *Session // Nil outside a session.
	name    string
	level   pb.Consistency
}

// Name returns "keyspace.table".
func (t *Table) Name() string { return t.name }

// At returns the same table at another level.
func (t *Table) At(level Consistency) *Table {
	other := *t
	other.level = pb.Consistency(level)
	return &other
}

// call prepares a call that prefers the replicas of key, unless that is empty.
func (t *Table) call(method, key string, safety safety) *call {
	c := t.client.call(method, safety)
	c.session, c.table, c.key, c.level = t.session, t.name, key, Consistency(t.level)
	return c
}

// Get reads a key. A missing key is a row without values.
func (t *Table) Get(ctx context.Context, key string) (Row, error) {
	c := t.call(pb.Kv_Get_FullMethodName, key, readOnly)
	got, err := send[pb.GetResponse](ctx, c,
		&pb.GetRequest{Table: t.name, Key: []byte(key), Consistency: t.level, WithContext: true})
	if err != nil {
		return Row{}, err
	}
	row := newRow(key, got.Values, got.Context)
	row.MergeFault = c.mergeFault
	return row, nil
}

// Put writes a key. In a siblings table it adds a sibling, unless it has the option [Replacing].
func (t *Table) Put(ctx context.Context, key string, value []byte, options ...WriteOption) error {
	item, condition, err := Put(key, value, options...).encode()
	if err != nil {
		return err
	}
	c := t.call(pb.Kv_Put_FullMethodName, key, t.safetyOf(item))
	if condition != pb.Condition_CONDITION_NONE {
		c.safety = identified
	}
	return sendWrite(ctx, c, &pb.PutRequest{Table: t.name, Item: item, Condition: condition, Consistency: t.level})
}

// Delete deletes the values given by [Replacing], or else those that a read would return.
func (t *Table) Delete(ctx context.Context, key string, options ...WriteOption) error {
	item, err := Delete(key, options...).encodeUnconditional()
	if err != nil {
		return err
	}
	return sendWrite(ctx, t.call(pb.Kv_Delete_FullMethodName, key, t.safetyOf(item)), &pb.DeleteRequest{
		Table: t.name, Key: item.Key, Context: item.Context, WriteId: item.WriteId, Consistency: t.level,
	})
}

// safetyOf takes into account that a context is a condition at the serial levels.
func (t *Table) safetyOf(writes ...*pb.Write) safety {
	for _, write := range writes {
		if level := Consistency(t.level); write.Context != nil && (level == Serial || level == LocalSerial) {
			return identified
		}
	}
	return idempotent
}

func sendWrite(ctx context.Context, c *call, request proto.Message) error {
	done, err := send[pb.WriteResponse](ctx, c, request)
	if err == nil && !done.Applied {
		return c.refused(ErrConditionFailed)
	}
	return err
}

// Expire makes a key of any type expire after ttl, and reports whether the key exists.
func (t *Table) Expire(ctx context.Context, key string, ttl time.Duration) (bool, error) {
	expiry, err := expiryAfter(ttl)
	if err != nil {
		return false, err
	}
	return t.touch(ctx, key, expiry)
}

// Persist removes the expiry of a key of any type, and reports whether the key exists.
func (t *Table) Persist(ctx context.Context, key string) (bool, error) {
	return t.touch(ctx, key, &pb.Expiry{Kind: pb.Expiry_KIND_NEVER})
}

func (t *Table) touch(ctx context.Context, key string, expiry *pb.Expiry) (bool, error) {
	done, err := send[pb.TouchResponse](ctx, t.call(pb.Kv_Touch_FullMethodName, key, atMostOnce),
		&pb.TouchRequest{Table: t.name, Key: []byte(key), Expiry: expiry, Consistency: t.level})
	return done.GetExisted(), err
}

// ScanOptions select the rows of a scan. The zero value selects all.
type ScanOptions struct {
	Prefix   string
	PageSize uint32 // Zero means the node's default.
}

// Scan iterates over rows in token order.
func (t *Table) Scan(ctx context.Context, options ScanOptions) iter.Seq2[Row, error] {
	return paged(func(cursor []byte) (Page[Row], error) { return t.ScanPage(ctx, options, cursor) })
}

// ScanPage reads one page of a scan. The first page has a nil cursor.
func (t *Table) ScanPage(ctx context.Context, options ScanOptions, cursor []byte) (Page[Row], error) {
	page, err := send[pb.ScanResponse](ctx, t.call(pb.Kv_Scan_FullMethodName, "", readOnly), &pb.ScanRequest{
		Table: t.name, Consistency: t.level, WithValues: true,
		Prefix: []byte(options.Prefix), Limit: options.PageSize, Cursor: cursor,
	})
	rows := convert(page.GetRows(), func(r *pb.ScanRow) Row { return newRow(string(r.Key), r.Values, nil) })
	return Page[Row]{rows, page.GetNext()}, err
}
