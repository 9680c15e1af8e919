package meridian

import (
	"context"
	"encoding/binary"
	"fmt"
	"iter"

	"google.golang.org/protobuf/encoding/protowire"

	pb "meridian.example/meridian/meridianpb"
)

// A StreamEntry is an entry of a Redis stream.
type StreamEntry struct {
	ID     string
	Origin uint32 // In a watch, it tells apart concurrent entries with the same ID.
	Fields []FieldValue
}

// StreamEntries iterates over a Redis stream. The bounds are IDs as for XRANGE, or empty for none.
func (t *Table) StreamEntries(ctx context.Context, key, start, end string) iter.Seq2[StreamEntry, error] {
	return paged(func(cursor []byte) (Page[StreamEntry], error) {
		c := t.call(pb.Streams_Range_FullMethodName, key, readOnly)
		page, err := send[pb.StreamRangeResponse](ctx, c, &pb.StreamRangeRequest{
			Table: t.name, Key: []byte(key), Consistency: t.level, Start: optional(start), End: optional(end), Cursor: cursor,
		})
		return Page[StreamEntry]{convert(page.GetEntries(), newStreamEntry), page.GetNext()}, err
	})
}

func newStreamEntry(e *pb.StreamRangeResponse_Entry) StreamEntry {
	return StreamEntry{ID: e.Id, Fields: convert(e.Fields, func(f *pb.StreamRangeResponse_Field) FieldValue {
		return FieldValue{string(f.Name), f.Value}
	})}
}

// decodeStreamRow decodes an entry in a watch (docs/formats/typed-rows.md).
func decodeStreamRow(position, row []byte) (entry StreamEntry, ok bool) {
	var at struct {
		Section          [3]byte
		Millis, Sequence uint64
		Origin           uint32
	}
	if _, err := binary.Decode(position, binary.BigEndian, &at); err != nil {
		return entry, false
	}
	entry = StreamEntry{ID: fmt.Sprintf("%d-%d", at.Millis, at.Sequence), Origin: at.Origin}
	for range 3 { // The version and the previous entry's ID.
		_, size := protowire.ConsumeVarint(row)
		if size < 0 {
			return entry, false
		}
		row = row[size:]
	}
	for len(row) > 0 {
		var pair [2][]byte
		for i := range pair {
			data, size := protowire.ConsumeBytes(row)
			if size < 0 {
				return entry, false
			}
			pair[i], row = data[:len(data):len(data)], row[size:]
		}
		entry.Fields = append(entry.Fields, FieldValue{string(pair[0]), pair[1]})
	}
	return entry, true
}
