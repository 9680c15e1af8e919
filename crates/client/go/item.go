package meridian

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	pb "meridian.example/meridian/meridianpb"
	"meridian.example/meridian/sortkey"
)

// An Item is a sort key with its value, or several siblings.
type Item struct {
	SortKey sortkey.Raw
	Values  []Value
	Version string // For [IfVersion]. It changes whenever the values do.
	Context CausalContext
}

// Value returns the only value, or fails with [ErrNotFound], or with [ErrSiblings] if siblings differ.
func (i Item) Value() ([]byte, error) { return onlyValue(i.Values) }

func newItem(i *pb.Item) Item {
	return Item{SortKey: sortkey.Raw(i.SortKey), Values: convert(i.Values, newValue), Version: i.Version, Context: i.Context}
}

// A Range holds the sort keys from Start, before End and with Prefix. A nil field sets no limit.
type Range struct{ Start, End, Prefix sortkey.Key }

func (r Range) encode() (*pb.SortKeyRange, error) {
	var bounds [3][]byte
	for i, key := range []sortkey.Key{r.Start, r.End, r.Prefix} {
		if key == nil {
			continue
		}
		var err error
		if bounds[i], err = encodeSortKey(key); err != nil {
			return nil, err
		}
	}
	out := &pb.SortKeyRange{Start: bounds[0], End: bounds[1], Prefix: bounds[2]}
	if tuple, _ := r.Prefix.(sortkey.Tuple); len(tuple) > 0 {
		// Otherwise {"a"} would match {"a\x00b"}, whose zero byte is escaped as 00 ff.
		if end := string(out.Prefix) + "\xff"; out.End == nil || end < string(out.End) {
			out.End = []byte(end)
		}
	}
	return out, nil
}

func encodeSortKey(key sortkey.Key) ([]byte, error) {
	if key == nil {
		return nil, newError(ErrInvalid, "the sort key is nil")
	}
	raw, err := key.Encode()
	if err != nil {
		return nil, newError(ErrInvalid, "%v", err)
	}
	return []byte(raw), nil
}

// An ItemWrite is a step of [Partition.Batch].
type ItemWrite struct {
	message *pb.ItemWrite
	err     error
}

func (w ItemWrite) check() error {
	if w.message == nil {
		return newError(ErrInvalid, "the batch has a zero ItemWrite")
	}
	return w.err
}

// PutItem is [Partition.Put] in a batch.
func PutItem(key sortkey.Key, value []byte, options ...WriteOption) ItemWrite {
	return newItemWrite(&pb.ItemWrite{Action: &pb.ItemWrite_Put{Put: nonNil(value)}}, key, options)
}

// DeleteItem is [Partition.Delete] in a batch.
func DeleteItem(key sortkey.Key, options ...WriteOption) ItemWrite {
	return newItemWrite(&pb.ItemWrite{Action: &pb.ItemWrite_Delete{Delete: true}}, key, options)
}

// TouchItem gives an item the [TTL] in its options, or else removes its expiry.
func TouchItem(key sortkey.Key, options ...WriteOption) ItemWrite {
	return newItemWrite(&pb.ItemWrite{Action: &pb.ItemWrite_Touch{Touch: true}}, key, options)
}

// CheckItem makes a batch depend on an item that it does not write.
func CheckItem(key sortkey.Key, conditions ...WriteOption) ItemWrite {
	return newItemWrite(&pb.ItemWrite{}, key, conditions)
}

// DeleteRange is [Partition.DeleteRange] in a batch.
func DeleteRange(r Range) ItemWrite {
	bounds, err := r.encode()
	if err == nil {
		bounds.TypedStart, bounds.TypedEnd = typedBound(r.Start), typedBound(r.End)
	}
	return ItemWrite{&pb.ItemWrite{Action: &pb.ItemWrite_DeleteRange{DeleteRange: bounds}}, err}
}

// typedBound returns a tuple or printable text, whose type a node checks. Bytes can stand for any type.
func typedBound(key sortkey.Key) []byte {
	switch key := key.(type) {
	case sortkey.Tuple:
		encoded, _ := key.Encode() // The range has been encoded already.
		return []byte(encoded)
	case sortkey.Raw:
		if utf8.ValidString(string(key)) && !strings.ContainsFunc(string(key), unicode.IsControl) {
			return []byte(key)
		}
	}
	return nil
}

func newItemWrite(m *pb.ItemWrite, key sortkey.Key, options []WriteOption) ItemWrite {
	encoded, keyErr := encodeSortKey(key)
	o, err := applyOptions(options, m.GetPut() != nil || m.GetTouch())
	m.SortKey, m.Context, m.Expiry, m.Condition, m.IfVersion = encoded, o.context, o.expiry, o.condition, o.version
	tuple, _ := key.(sortkey.Tuple)
	m.RoundedTime = slices.ContainsFunc(tuple, isRoundedTime)
	return ItemWrite{m, cmp.Or(keyErr, err)}
}

func isRoundedTime(part any) bool {
	at, ok := part.(time.Time)
	return ok && at.Nanosecond()%int(time.Millisecond) != 0
}

// A ConditionError is the [ErrConditionFailed] of a write to a partition. If an atomic batch has a
// refused decrement, it is [ErrSoldOut] or [ErrNoneLeftHere] instead.
type ConditionError struct {
	Failed  []int // The positions of the writes whose conditions did not hold, and of refused decrements.
	refusal error
}

func newConditionError(failed []uint32) *ConditionError {
	return &ConditionError{Failed: convert(failed, func(i uint32) int { return int(i) })}
}

func (e *ConditionError) Error() string {
	return fmt.Sprintf("%v for the writes %v", e.Unwrap(), e.Failed)
}

func (e *ConditionError) Unwrap() error { return cmp.Or(e.refusal, ErrConditionFailed) }
