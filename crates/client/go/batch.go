package meridian

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	pb "meridian.example/meridian/meridianpb"
)

// A BatchError reports that some keys of [Table.MultiGet] or [Table.Batch] failed.
type BatchError struct {
	// Errors has one entry per key, which is nil if the key succeeded.
	Errors []error
}

func (e *BatchError) Error() string {
	return fmt.Sprintf("%v (%d of %d keys failed)", cmp.Or(e.Errors...), len(e.Unwrap()), len(e.Errors))
}

// Unwrap returns the errors that are not nil.
func (e *BatchError) Unwrap() []error {
	return slices.DeleteFunc(slices.Clone(e.Errors), func(err error) bool { return err == nil })
}

func batchError(errs []error) error {
	if cmp.Or(errs...) == nil {
		return nil
	}
	return &BatchError{errs}
}

// MultiGet returns one row per key. With a [*BatchError], the rows of the other keys are valid.
func (t *Table) MultiGet(ctx context.Context, keys ...string) ([]Row, error) {
	rows, errs, pending := make([]Row, len(keys)), make([]error, len(keys)), make([]int, len(keys))
	for i := range pending {
		pending[i] = i
	}
	for len(pending) > 0 {
		c := t.call(pb.Kv_MultiGet_FullMethodName, keys[pending[0]], readOnly)
		got, err := send[pb.MultiGetResponse](ctx, c, &pb.MultiGetRequest{
			Table: t.name, Consistency: t.level, WithContext: true,
			Keys: convert(pending, func(i int) []byte { return []byte(keys[i]) }),
		})
		if err != nil {
			return nil, err
		}
		if len(got.Results) != len(pending) {
			return nil, c.malformed()
		}
		var unread []int
		for n, result := range got.Results {
			i, ok := pending[n], result.GetOk()
			rows[i], errs[i] = newRow(keys[i], ok.GetValues(), ok.GetContext()), nil
			if ok == nil {
				errs[i] = fromDetail(result.GetError())
			}
			if result.GetError().GetAnswerFull() != nil {
				unread = append(unread, i)
			}
		}
		if len(unread) == len(pending) {
			break
		}
		pending = unread
	}
	return rows, batchError(errs)
}

// Batch applies each write on its own. A [*BatchError] tells which ones failed.
func (t *Table) Batch(ctx context.Context, writes ...Write) error {
	items, err := t.encodeWrites(writes)
	if err != nil || len(items) == 0 {
		return err
	}
	if slices.ContainsFunc(items, func(w *pb.TableWrite) bool { return w.Table != t.name }) {
		return newError(ErrInvalid, "only an atomic batch can write to another table")
	}
	request := &pb.BatchRequest{Table: t.name, Items: convert(items, (*pb.TableWrite).GetItem), Consistency: t.level}
	c := t.call(pb.Kv_Batch_FullMethodName, writes[0].key, t.safetyOf(request.Items...))
	done, err := send[pb.BatchResponse](ctx, c, request)
	if err != nil {
		return err
	}
	if len(done.Results) != len(writes) {
		return c.malformed()
	}
	return batchError(convert(done.Results, func(result *pb.WriteResult) error {
		switch {
		case result.GetOk() == nil:
			return c.refused(fromDetail(result.GetError()))
		case !result.GetOk().Applied:
			return c.refused(ErrConditionFailed)
		}
		return nil
	}))
}

// AtomicBatch applies all writes or none. Readers may see some before the others. If an item's
// condition does not hold or a decrement is refused, it returns a [*ConditionError].
func (t *Table) AtomicBatch(ctx context.Context, writes ...Write) error {
	if slices.ContainsFunc(writes, Write.needsCommit) {
		return t.commit(ctx, writes)
	}
	// This request is repeatable at every level.
	items, err := t.encodeWrites(writes)
	if err != nil || len(items) == 0 {
		return err
	}
	_, err = send[pb.BatchResponse](ctx, t.call(pb.Kv_AtomicBatch_FullMethodName, writes[0].key, atomicBatch),
		&pb.AtomicBatchRequest{Writes: items, Consistency: t.level})
	return err
}

func (t *Table) encodeWrites(writes []Write) ([]*pb.TableWrite, error) {
	items := make([]*pb.TableWrite, len(writes))
	for i, write := range writes {
		if write.needsCommit() {
			return nil, newError(ErrInvalid, "only an atomic batch takes items and bounded counters")
		}
		item, err := write.encodeUnconditional()
		if err != nil {
			return nil, err
		}
		items[i] = &pb.TableWrite{Table: cmp.Or(write.table, t.name), Item: item}
	}
	return items, nil
}

// quorumRefusal returns an error if all keys of a response lacked a local quorum. The node reports
// that as a success, which would keep the call from failing over.
func quorumRefusal(response any) *Error {
	var details []*pb.ErrorDetail
	switch response := response.(type) {
	case *pb.MultiGetResponse:
		details = convert(response.Results, (*pb.GetResult).GetError)
	case *pb.BatchResponse:
		details = convert(response.Results, (*pb.WriteResult).GetError)
	}
	isOther := func(detail *pb.ErrorDetail) bool { return !lacksLocalQuorum(detail.GetUnavailable()) }
	if len(details) == 0 || slices.ContainsFunc(details, isOther) {
		return nil
	}
	return fromDetail(details[0])
}
