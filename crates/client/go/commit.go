package meridian

import (
	"cmp"
	"context"

	pb "meridian.example/meridian/meridianpb"
)

// InPartition makes the write of an item a step of [Table.AtomicBatch].
func (w ItemWrite) InPartition(key string) Write { return Write{key: key, item: &w} }

// AddBounded is a step of [Table.AtomicBatch] that adds to a bounded counter, or takes from it if
// the amount is negative.
func AddBounded(key string, amount int64) Write { return Write{key: key, amount: &amount} }

// Local is [BoundedCounter.Local] for all decrements of the batch that has this write.
func (w Write) Local() Write {
	w.local = true
	return w
}

func (w Write) needsCommit() bool { return w.item != nil || w.amount != nil }

func (w Write) encodeStep(table string) (*pb.BatchStep, error) {
	step := &pb.BatchStep{Table: cmp.Or(w.table, table), Key: []byte(w.key)}
	switch {
	case w.item != nil:
		step.Action = &pb.BatchStep_Item{Item: w.item.message}
		return step, w.item.check()
	case w.amount != nil:
		step.Action = &pb.BatchStep_Add{Add: *w.amount}
		return step, nil
	case w.value != nil:
		step.Action = &pb.BatchStep_Put{Put: w.value}
	default:
		step.Action = &pb.BatchStep_Delete{Delete: true}
	}
	plain, err := w.encodeUnconditional()
	step.Expiry, step.Context = plain.GetExpiry(), plain.GetContext()
	return step, err
}

// commit sends an atomic batch with items or bounded counters.
func (t *Table) commit(ctx context.Context, writes []Write) error {
	request := &pb.CommitBatchRequest{Consistency: t.level, WriteId: newWriteID()}
	for _, write := range writes {
		step, err := write.encodeStep(t.name)
		if err != nil {
			return err
		}
		request.Steps, request.Local = append(request.Steps, step), request.Local || write.local
	}
	c := t.call(pb.Batches_Commit_FullMethodName, writes[0].key, identified)
	done, err := send[pb.CommitBatchResponse](ctx, c, request)
	if err != nil || done.Applied {
		return err
	}
	declined := newConditionError(done.Failed)
	switch done.Refusal {
	case pb.BoundedRefusal_BOUNDED_REFUSAL_SOLD_OUT:
		declined.refusal = ErrSoldOut
	case pb.BoundedRefusal_BOUNDED_REFUSAL_NONE_LEFT_HERE:
		declined.refusal = ErrNoneLeftHere
	}
	return c.refused(declined)
}
