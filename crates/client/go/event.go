package meridian

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	pb "meridian.example/meridian/meridianpb"
)

// An Event is a [Change] or a [Checkpoint].
type Event interface{ isEvent() }

// A Change is the state of a key after one or more writes.
type Change struct {
	Key        string
	Deleted    bool        // The key was deleted or has expired.
	Values     []Value     // The value or siblings, in a table that is not typed.
	MergeFault *MergeFault // Set if the table's merge function failed.

	Items   []Item              // The changed items of a partition. One without values is gone.
	Typed   *pb.ReadKeyResponse // The first 1,000 elements, in a typed table.
	Bounded *BoundedState       // Only the value and bound of a bounded counter.
	Entries []StreamEntry       // The changed entries of a Redis stream. One without fields is gone.

	Partial   bool // More changes of the partition or stream follow, possibly of the same batch.
	Continued bool // This continues the key's last partial change, instead of replacing it.
	Reset     bool // The stream is delivered from its start, so drop its earlier entries.
	Delta     bool // Merge the values into your copy of the key or items, instead of replacing it.
}

// A Checkpoint is a position from which a watch can resume, on any node.
type Checkpoint struct {
	Cursor      []byte
	InitialDone bool // False until the keys of [WatchOptions.Initial] have all been delivered.
}

func (Change) isEvent()     {}
func (Checkpoint) isEvent() {}

func decodeChange(m *pb.KeyChange) (change Change, ok bool) {
	flags := m.GetTyped().GetCount()
	change = Change{
		Key: string(m.Key), Deleted: m.GetDeleted(), Typed: m.GetTyped(),
		Values:  convert(m.GetPlain().GetValues(), newValue),
		Partial: flags&1 != 0, Continued: flags&2 != 0, Reset: flags&4 != 0,
		Delta: flags&8 != 0 || string(m.GetPlain().GetContext()) == "delta",
	}
	if fault := m.MergeFault; fault != nil {
		change.MergeFault = &MergeFault{Function: fault.Function, Reason: fault.Reason, Key: change.Key, Keys: 1}
	}
	ok = change.unpack()
	return change, ok
}

// unpack decodes the types that a watch reports without a KeyKind of their own, as watch.proto describes.
func (c *Change) unpack() bool {
	switch rows := c.Typed.GetElements(); {
	case len(rows) == 0:
	case c.Typed.Kind == pb.KeyKind_KEY_KIND_UNSPECIFIED:
		var page pb.ReadItemsResponse
		if proto.Unmarshal(rows[0].Element.GetValue(), &page) != nil {
			return false
		}
		c.Typed, c.Items = nil, convert(page.Items, newItem)
	case c.Typed.Kind != pb.KeyKind_KEY_KIND_MV_REGISTER:
	case bytes.HasPrefix(rows[0].Field, []byte("\x00S")):
		for _, row := range rows[1:] {
			entry, ok := decodeStreamRow(row.Field, row.Element.GetValue())
			if !ok {
				return false
			}
			c.Entries = append(c.Entries, entry)
		}
	case len(rows) >= 3 && string(rows[1].Field) == "value" && string(rows[2].Field) == "bound":
		value, valueErr := asInteger(rows[1].Element, nil)
		bound, boundErr := asInteger(rows[2].Element, nil)
		c.Bounded = &BoundedState{Value: value, Bound: bound}
		return valueErr == nil && boundErr == nil
	}
	return true
}
