package meridian

import (
	"context"

	pb "meridian.example/meridian/meridianpb"
)

// Type names the data type of a key, such as "set" or "list", or fails with [ErrNotFound].
func (t *Table) Type(ctx context.Context, key string) (string, error) {
	got, err := send[pb.KeyTypeResponse](ctx, t.call(pb.KeyTypes_Get_FullMethodName, key, readOnly),
		&pb.GetKeyTypeRequest{Table: t.name, Key: []byte(key), Consistency: t.level})
	if err == nil && got.Name == nil {
		err = ErrNotFound
	}
	return got.GetName(), err
}

// A Field is a field of a [Map]. Its methods return handles for the data types that it can hold.
type Field struct{ key typedKey }

// whole lets a key of a table share the constructors of a field.
func (t *Table) whole(key string) Field { return Field{typedKey{table: t, name: key}} }

func (f Field) as(kind pb.KeyKind) typedKey {
	f.key.kind = kind
	return f.key
}

// Counter returns the counter at a key of a typed table.
func (t *Table) Counter(key string) Counter { return t.whole(key).Counter() }

// Counter returns the counter in the field.
func (f Field) Counter() Counter { return Counter{f.as(pb.KeyKind_KEY_KIND_VALUE)} }

// GrowOnlyCounter returns the grow-only counter at a key of a typed table.
func (t *Table) GrowOnlyCounter(key string) GrowOnlyCounter { return t.whole(key).GrowOnlyCounter() }

// GrowOnlyCounter returns the grow-only counter in the field.
func (f Field) GrowOnlyCounter() GrowOnlyCounter {
	return GrowOnlyCounter{f.as(pb.KeyKind_KEY_KIND_G_COUNTER)}
}

// Register returns the multi-value register at a key of a typed table.
func (t *Table) Register(key string) Register { return t.whole(key).Register() }

// Register returns the multi-value register in the field.
func (f Field) Register() Register { return Register{f.as(pb.KeyKind_KEY_KIND_MV_REGISTER)} }

// Flag returns the flag at a key of a typed table.
func (t *Table) Flag(key string) Flag { return t.whole(key).Flag() }

// Flag returns the flag in the field.
func (f Field) Flag() Flag { return Flag{f.as(pb.KeyKind_KEY_KIND_FLAG)} }

// Set returns the set at a key of a typed table.
func (t *Table) Set(key string) Set { return t.whole(key).Set() }

// Set returns the set in the field.
func (f Field) Set() Set { return Set{setReader{f.as(pb.KeyKind_KEY_KIND_SET)}} }

// GrowOnlySet returns the grow-only set at a key of a typed table.
func (t *Table) GrowOnlySet(key string) GrowOnlySet { return t.whole(key).GrowOnlySet() }

// GrowOnlySet returns the grow-only set in the field.
func (f Field) GrowOnlySet() GrowOnlySet {
	return GrowOnlySet{setReader{f.as(pb.KeyKind_KEY_KIND_G_SET)}}
}

// SortedSet returns the sorted set at a key of a typed table.
func (t *Table) SortedSet(key string) SortedSet { return t.whole(key).SortedSet() }

// SortedSet returns the sorted set in the field.
func (f Field) SortedSet() SortedSet { return SortedSet{f.as(pb.KeyKind_KEY_KIND_SORTED_SET)} }

// HyperLogLog returns the HyperLogLog at a key of a typed table.
func (t *Table) HyperLogLog(key string) HyperLogLog { return t.whole(key).HyperLogLog() }

// HyperLogLog returns the HyperLogLog in the field.
func (f Field) HyperLogLog() HyperLogLog { return HyperLogLog{f.as(pb.KeyKind_KEY_KIND_HYPER_LOG_LOG)} }
