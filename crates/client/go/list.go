package meridian

import (
	"cmp"
	"context"

	pb "meridian.example/meridian/meridianpb"
)

// A Side is an end of a list, or a side of an element.
type Side int32

// The two sides.
const (
	Left  = Side(pb.ListSide_LIST_SIDE_LEFT)
	Right = Side(pb.ListSide_LIST_SIDE_RIGHT)
)

// A List is a sequence of values. An index counts from 0 at the left, or from -1 at the right.
type List struct {
	table *Table
	key   string
}

// List returns the list at a key of a typed table.
func (t *Table) List(key string) List { return List{t, key} }

// Push adds each value in turn, and returns the new length.
func (l List) Push(ctx context.Context, side Side, values ...[]byte) (int, error) {
	if len(values) == 0 {
		return l.Count(ctx)
	}
	push := &pb.ListCommand_Push{Side: pb.ListSide(side), Values: values}
	done, err := l.run(ctx, identified, &pb.ListCommand{Operation: &pb.ListCommand_Push_{Push: push}})
	return int(done.GetLength()), err
}

// Pop removes and returns up to count elements.
func (l List) Pop(ctx context.Context, side Side, count int) ([][]byte, error) {
	if count < 0 {
		return nil, newError(ErrInvalid, "cannot pop %d elements", count)
	}
	pop := &pb.ListCommand_Pop{Side: pb.ListSide(side), Count: uint64(count)}
	done, err := l.run(ctx, identified, &pb.ListCommand{Operation: &pb.ListCommand_Pop_{Pop: pop}})
	return done.GetValues(), err
}

// Move moves one element to a list of the same table and returns it, or fails with [ErrNotFound].
func (l List) Move(ctx context.Context, from Side, destination string, to Side) ([]byte, error) {
	move := &pb.ListCommand_Move{From: pb.ListSide(from), Destination: []byte(destination), To: pb.ListSide(to)}
	done, err := l.run(ctx, identified, &pb.ListCommand{Operation: &pb.ListCommand_Move_{Move: move}})
	if len(done.GetValues()) == 0 {
		return nil, cmp.Or(err, ErrNotFound)
	}
	return done.Values[0], nil
}

// Set replaces the element at an index, and reports whether there is one.
func (l List) Set(ctx context.Context, index int, value []byte) (bool, error) {
	set := &pb.ListCommand_Set{Index: int64(index), Value: value}
	done, err := l.run(ctx, identified, &pb.ListCommand{Operation: &pb.ListCommand_Set_{Set: set}})
	return done.GetChanged() > 0, err
}

// Insert adds a value beside the first element that equals pivot, and reports whether there is one.
func (l List) Insert(ctx context.Context, side Side, pivot, value []byte) (bool, error) {
	insert := &pb.ListCommand_Insert{Side: pb.ListSide(side), Pivot: pivot, Value: value}
	done, err := l.run(ctx, identified, &pb.ListCommand{Operation: &pb.ListCommand_Insert_{Insert: insert}})
	return done.GetChanged() > 0, err
}

// Remove removes the first count matches from one side, or all if count is negative. It returns how
// many it removed.
func (l List) Remove(ctx context.Context, from Side, value []byte, count int) (int, error) {
	if count == 0 {
		return 0, nil
	}
	remove := &pb.ListCommand_Remove{From: pb.ListSide(from), Value: value, Count: uint64(max(count, 0))}
	done, err := l.run(ctx, identified, &pb.ListCommand{Operation: &pb.ListCommand_Remove_{Remove: remove}})
	return int(done.GetChanged()), err
}

// Trim keeps the elements from start to stop, inclusive, and returns the new length.
func (l List) Trim(ctx context.Context, start, stop int) (int, error) {
	span := &pb.ListCommand_Range{Start: int64(start), Stop: int64(stop)}
	done, err := l.run(ctx, identified, &pb.ListCommand{Operation: &pb.ListCommand_Trim{Trim: span}})
	return int(done.GetLength()), err
}

// Range returns the elements from start to stop, inclusive.
func (l List) Range(ctx context.Context, start, stop int) ([][]byte, error) {
	span := &pb.ListCommand_Range{Start: int64(start), Stop: int64(stop)}
	got, err := l.run(ctx, readOnly, &pb.ListCommand{Operation: &pb.ListCommand_Range_{Range: span}})
	return got.GetValues(), err
}

// Find returns the index of the first match from one side, or fails with [ErrNotFound].
func (l List) Find(ctx context.Context, from Side, value []byte) (int, error) {
	find := &pb.ListCommand_Find{From: pb.ListSide(from), Value: value, Count: 1}
	got, err := l.run(ctx, readOnly, &pb.ListCommand{Operation: &pb.ListCommand_Find_{Find: find}})
	if len(got.GetIndexes()) == 0 {
		return 0, cmp.Or(err, ErrNotFound)
	}
	return int(got.Indexes[0]), nil
}

// Count returns the length.
func (l List) Count(ctx context.Context) (int, error) {
	got, err := l.run(ctx, readOnly, &pb.ListCommand{Operation: &pb.ListCommand_Length_{Length: &pb.ListCommand_Length{}}})
	return int(got.GetLength()), err
}

func (l List) run(ctx context.Context, safety safety, command *pb.ListCommand) (*pb.ListResponse, error) {
	command.Key = []byte(l.key)
	request := &pb.ListRequest{Table: l.table.name, Command: command, Consistency: l.table.level}
	if safety == identified {
		request.WriteId = newWriteID()
	}
	return send[pb.ListResponse](ctx, l.table.call(pb.Lists_Run_FullMethodName, l.key, safety), request)
}
