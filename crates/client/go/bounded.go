package meridian

import (
	"cmp"
	"context"

	pb "meridian.example/meridian/meridianpb"
)

// A BoundedCounter never goes below its bound, because each datacenter spends only its share.
type BoundedCounter struct {
	table *Table
	key   string
	bound *int64
	local bool
}

// BoundedState is a bounded counter as one datacenter knows it.
type BoundedState struct {
	Value, Bound int64
	Available    uint64            // How much this datacenter can take without the others.
	Shares       map[string]uint64 // The same for each datacenter. Set by Get and with ErrNoneLeftHere.
}

// BoundedCounter returns the bounded counter at a key of a typed table.
func (t *Table) BoundedCounter(key string) BoundedCounter { return BoundedCounter{table: t, key: key} }

// WithBound returns a handle that creates the counter at this bound instead of 0, and changes an
// existing counter only if it has this bound.
func (b BoundedCounter) WithBound(bound int64) BoundedCounter {
	b.bound = &bound
	return b
}

// Local returns a handle whose decrements fail at once with [ErrNoneLeftHere] if this datacenter's
// share is too small, without waiting for more.
func (b BoundedCounter) Local() BoundedCounter {
	b.local = true
	return b
}

// Get reads the counter, or fails with [ErrNotFound].
func (b BoundedCounter) Get(ctx context.Context) (BoundedState, error) {
	got, err := send[pb.BoundedResponse](ctx, b.table.call(pb.BoundedCounters_Get_FullMethodName, b.key, readOnly),
		&pb.GetBoundedRequest{Table: b.table.name, Key: []byte(b.key), Consistency: b.table.level})
	if !got.GetExists() {
		return BoundedState{}, cmp.Or(err, ErrNotFound)
	}
	return newBoundedState(got), nil
}

// Increment adds an amount, and creates a missing counter.
func (b BoundedCounter) Increment(ctx context.Context, amount int64) (BoundedState, error) {
	if amount < 0 {
		return BoundedState{}, newError(ErrInvalid, "the amount cannot be negative; use Decrement")
	}
	return b.add(ctx, amount)
}

// Decrement takes the whole amount, or returns the state with [ErrSoldOut] or [ErrNoneLeftHere].
func (b BoundedCounter) Decrement(ctx context.Context, amount int64) (BoundedState, error) {
	if amount < 1 {
		return BoundedState{}, newError(ErrInvalid, "the amount must be positive")
	}
	return b.add(ctx, -amount)
}

func (b BoundedCounter) add(ctx context.Context, amount int64) (BoundedState, error) {
	c := b.table.call(pb.BoundedCounters_Add_FullMethodName, b.key, identified)
	done, err := send[pb.BoundedResponse](ctx, c, &pb.AddBoundedRequest{
		Table: b.table.name, Key: []byte(b.key), Consistency: b.table.level,
		Amount: amount, Bound: b.bound, Local: b.local, WriteId: newWriteID(),
	})
	switch done.GetRefusal() {
	case pb.BoundedRefusal_BOUNDED_REFUSAL_NONE:
	case pb.BoundedRefusal_BOUNDED_REFUSAL_SOLD_OUT:
		err = c.refused(ErrSoldOut)
	case pb.BoundedRefusal_BOUNDED_REFUSAL_NONE_LEFT_HERE:
		err = c.refused(ErrNoneLeftHere)
	default:
		err = c.malformed()
	}
	return newBoundedState(done), err
}

func newBoundedState(r *pb.BoundedResponse) BoundedState {
	return BoundedState{Value: r.GetValue(), Bound: r.GetBound(), Available: r.GetAvailable(), Shares: r.GetShares()}
}
