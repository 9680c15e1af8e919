package meridian

import (
	"context"
	"encoding/json"
	"iter"
	"slices"

	pb "meridian.example/meridian/meridianpb"
	"meridian.example/meridian/sortkey"
)

// An Index is a secondary index on a field of JSON values.
type Index struct {
	table *Table
	name  string
}

// IndexStatus describes an index and the progress of its build.
type IndexStatus struct {
	Name, Field string
	Ready       bool // Whether every node that answered has built it.
	Percent     int
	Building    []string // The nodes that are still building it.
	Unreachable []string // The nodes that did not answer.
	NotJSON     uint64   // How many values the replicas have skipped.
}

// Index returns a handle for an index, without checking that it exists.
func (t *Table) Index(name string) Index { return Index{t, name} }

// Indexes lists the table's indexes.
func (t *Table) Indexes(ctx context.Context) ([]IndexStatus, error) {
	found, err := send[pb.ListIndexesResponse](ctx, t.client.call(pb.Operations_ListIndexes_FullMethodName, readOnly),
		&pb.ListIndexesRequest{Table: t.name})
	return convert(found.GetIndexes(), func(s *pb.IndexStatus) IndexStatus {
		return IndexStatus{
			Name: s.Name, Field: s.Field, Ready: s.Ready, Percent: int(s.Percent),
			Building: s.Building, Unreachable: found.Unreachable, NotJSON: s.NotJson,
		}
	}), err
}

// IndexOptions define an index.
type IndexOptions struct {
	Field       string // A path such as "address.city".
	IfNotExists bool   // Succeed if the index exists on the same field.
}

// Create starts to build the index.
func (i Index) Create(ctx context.Context, options IndexOptions) error {
	return i.table.client.changeSchema(ctx, pb.Operations_CreateIndex_FullMethodName,
		&pb.CreateIndexRequest{Table: i.table.name, Name: i.name, Field: options.Field, IfNotExists: options.IfNotExists})
}

// Drop removes the index if it exists.
func (i Index) Drop(ctx context.Context) error {
	return i.table.client.changeSchema(ctx, pb.Operations_DropIndex_FullMethodName,
		&pb.DropIndexRequest{Table: i.table.name, Name: i.name, IfExists: true})
}

// Wait blocks until every reachable node has built the index, or ctx ends.
func (i Index) Wait(ctx context.Context) error {
	for pause := firstPause; ; pause = min(2*pause, maxPause) {
		all, err := i.table.Indexes(ctx)
		if err != nil {
			return err
		}
		at := slices.IndexFunc(all, func(s IndexStatus) bool { return s.Name == i.name })
		if at < 0 {
			return newError(ErrInvalid, "%s has no index %q", i.table.name, i.name)
		}
		if all[at].Ready {
			return nil
		}
		if err := sleep(ctx, pause); err != nil {
			return err
		}
	}
}

// An IndexQuery selects the rows whose field equals Eq, or lies within the other bounds. A bound is
// a string, number or boolean, or nil for none. For an index on several fields it can be a slice of
// them, in which all but the last must match exactly.
type IndexQuery struct {
	Eq, Gt, Gte, Lt, Lte any
	PageSize             uint32 // Zero means 100.
}

// Query iterates over the matching rows.
func (i Index) Query(ctx context.Context, q IndexQuery) iter.Seq2[Row, error] {
	return paged(func(cursor []byte) (Page[Row], error) { return i.QueryPage(ctx, q, cursor) })
}

// QueryPage reads one page of a query. The first page has a nil cursor.
func (i Index) QueryPage(ctx context.Context, q IndexQuery, cursor []byte) (Page[Row], error) {
	var bounds [5]*string
	for n, bound := range []any{q.Eq, q.Gt, q.Gte, q.Lt, q.Lte} {
		if bound == nil {
			continue
		}
		text, err := json.Marshal(bound)
		if err != nil {
			return Page[Row]{}, newError(ErrInvalid, "invalid bound: %v", err)
		}
		bounds[n] = optional(string(text))
	}
	page, err := send[pb.QueryIndexResponse](ctx, i.table.call(pb.Indexes_Query_FullMethodName, "", readOnly), &pb.QueryIndexRequest{
		Table: i.table.name, Index: i.name, Consistency: i.table.level, WithContext: true, Limit: q.PageSize, Cursor: cursor,
		Eq: bounds[0], Gt: bounds[1], Gte: bounds[2], Lt: bounds[3], Lte: bounds[4],
	})
	rows := convert(page.GetMatches(), func(m *pb.IndexMatch) Row {
		row := newRow(string(m.Key), m.Values, m.Context)
		row.SortKey, row.Version = sortkey.Raw(m.SortKey), m.Version
		return row
	})
	return Page[Row]{rows, page.GetNext()}, err
}
