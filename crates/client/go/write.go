package meridian

import (
	"time"
	"uuid"

	pb "meridian.example/meridian/meridianpb"
)

// A WriteOption modifies a put or a delete. A call that does not support it fails with [ErrInvalid].
type WriteOption func(*writeOptions) error

type writeOptions struct {
	context   CausalContext
	expiry    *pb.Expiry
	condition pb.Condition
	version   *string
}

// Replacing makes a write replace the values of an earlier read. In a siblings table, other values
// remain. At a serial level, the context is a condition.
func Replacing(context CausalContext) WriteOption {
	return func(o *writeOptions) error {
		o.context = context
		return nil
	}
}

// TTL makes a value expire after a positive duration, instead of by the table's default.
func TTL(ttl time.Duration) WriteOption {
	return func(o *writeOptions) (err error) {
		o.expiry, err = expiryAfter(ttl)
		return err
	}
}

// IfAbsent requires that there is no value. It applies to [Table.Put] and to items.
func IfAbsent() WriteOption { return withCondition(pb.Condition_CONDITION_ABSENT) }

// IfPresent requires that there is a value. It applies to [Table.Put] and to items.
func IfPresent() WriteOption { return withCondition(pb.Condition_CONDITION_PRESENT) }

// IfVersion requires that an item still has this [Item.Version], which the write then replaces.
func IfVersion(version string) WriteOption {
	return func(o *writeOptions) error {
		o.version = &version
		return nil
	}
}

func withCondition(condition pb.Condition) WriteOption {
	return func(o *writeOptions) error {
		if o.condition != pb.Condition_CONDITION_NONE {
			return newError(ErrInvalid, "give only one of IfAbsent and IfPresent")
		}
		o.condition = condition
		return nil
	}
}

func applyOptions(options []WriteOption, takesTTL bool) (writeOptions, error) {
	var o writeOptions
	for _, option := range options {
		if err := option(&o); err != nil {
			return o, err
		}
	}
	if o.expiry != nil && !takesTTL {
		return o, newError(ErrInvalid, "only a put or touch takes a TTL")
	}
	return o, nil
}

func expiryAfter(ttl time.Duration) (*pb.Expiry, error) {
	if ttl <= 0 {
		return nil, newError(ErrInvalid, "a TTL must be positive, not %v", ttl)
	}
	return &pb.Expiry{Kind: pb.Expiry_KIND_AFTER, Millis: uint64((ttl-1)/time.Millisecond) + 1}, nil
}

// A Write is a [Put] or a [Delete] in a batch. An atomic batch also takes [AddBounded] and
// [ItemWrite.InPartition].
type Write struct {
	table, key string
	value      []byte // Nil deletes.
	options    []WriteOption
	item       *ItemWrite
	amount     *int64
	local      bool
}

// Put is [Table.Put] in a batch. It takes no condition.
func Put(key string, value []byte, options ...WriteOption) Write {
	return Write{key: key, value: nonNil(value), options: options}
}

// Delete is [Table.Delete] in a batch.
func Delete(key string, options ...WriteOption) Write {
	return Write{key: key, options: options}
}

// In directs a write of an atomic batch to another "keyspace.table" of the same keyspace.
func (w Write) In(table string) Write {
	w.table = table
	return w
}

func (w Write) encode() (*pb.Write, pb.Condition, error) {
	o, err := applyOptions(w.options, w.value != nil)
	if err == nil && o.version != nil {
		err = newError(ErrInvalid, "only items take IfVersion; use Update")
	}
	item := &pb.Write{Key: []byte(w.key), Value: w.value, Expiry: o.expiry, Context: o.context, WriteId: newWriteID()}
	return item, o.condition, err
}

func (w Write) encodeUnconditional() (*pb.Write, error) {
	item, condition, err := w.encode()
	if err == nil && condition != pb.Condition_CONDITION_NONE {
		err = newError(ErrInvalid, "deletes and batches of keys take no condition")
	}
	return item, err
}

// nonNil keeps an empty value from being encoded as an unset one, which deletes the key.
func nonNil(value []byte) []byte {
	if value == nil {
		return []byte{}
	}
	return value
}

// newWriteID returns a version 7 UUID. Its time tells a replica that has lost its receipts that the write is newer.
func newWriteID() []byte {
	id := uuid.NewV7()
	return id[:]
}
