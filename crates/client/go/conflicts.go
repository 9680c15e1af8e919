package meridian

import (
	"context"
	"encoding/base64"
	"errors"
	"time"

	pb "meridian.example/meridian/meridianpb"
)

// A ConflictPage is one page of a table's conflicts. Any page can be empty.
type ConflictPage struct {
	Conflicts                         []Conflict
	Next                              string   // Empty on the last page.
	ConcurrentWrites, DiscardedWrites uint64   // Estimates since the nodes started.
	Unreachable                       []string // The nodes that did not answer.
}

// A Conflict is a key or item with siblings, a failing merge or discarded values.
type Conflict struct {
	ID, Key, SortKey string
	Kind             string            // "siblings", "merge_failed" or "discarded".
	Reason           string            // Why the merge failed.
	Versions         []ConflictVersion // With "discarded", the first is the current one.
}

// A ConflictVersion is one of the competing writes.
type ConflictVersion struct {
	Number     uint32
	Datacenter string
	Written    time.Time
	Value      []byte // Nil for a delete. At most the first 64 KiB.
	Size       uint64 // Of the whole value.
	Difference string // From the first version, for people.
	Name       string // The version that a read returns with this value. Unlike Number, it is stable.
}

// Conflicts reads one page of the table's conflicts. The first page has an empty cursor.
func (t *Table) Conflicts(ctx context.Context, cursor string) (ConflictPage, error) {
	request := &pb.ListConflictsRequest{Table: t.name, Consistency: t.levelName()}
	if cursor != "" {
		request.Cursor = &cursor
	}
	page, err := send[pb.ListConflictsResponse](ctx, t.client.call(pb.Operations_ListConflicts_FullMethodName, readOnly), request)
	if err != nil {
		return ConflictPage{}, err
	}
	decode := func(text string) []byte {
		data, malformed := base64.StdEncoding.DecodeString(text)
		err = errors.Join(err, malformed)
		return data
	}
	version := func(v *pb.ConflictVersion) ConflictVersion {
		out := ConflictVersion{Number: v.Number, Datacenter: v.Datacenter, Size: v.ValueBytes, Difference: v.Difference, Name: v.Name}
		if v.WrittenMs != nil {
			out.Written = time.UnixMilli(int64(*v.WrittenMs))
		}
		if v.ValueBase64 != nil {
			out.Value = decode(*v.ValueBase64)
		}
		return out
	}
	conflicts := convert(page.Conflicts, func(c *pb.Conflict) Conflict {
		key, sortKey := string(decode(c.KeyBase64)), string(decode(c.GetSortKeyBase64()))
		return Conflict{c.Id, key, sortKey, c.Kind, c.Reason, convert(c.Versions, version)}
	})
	return ConflictPage{conflicts, page.GetNext(), page.ConcurrentWrites, page.DiscardedWrites, page.Unreachable}, err
}

// ResolveConflict keeps the version with this number and drops the others. A table with a merge
// function takes several numbers. It fails with ErrInvalid if the conflict has changed.
func (t *Table) ResolveConflict(ctx context.Context, id string, keep ...uint32) error {
	_, err := send[pb.ResolveConflictResponse](ctx, t.client.call(pb.Operations_ResolveConflict_FullMethodName, atMostOnce),
		&pb.ResolveConflictRequest{Table: t.name, Consistency: t.levelName(), Id: id, Keep: keep})
	return err
}

// levelName is empty for the node's default.
func (t *Table) levelName() string {
	if t.level == 0 {
		return ""
	}
	return Consistency(t.level).String()
}
