package meridian

import (
	"context"
	"iter"

	pb "meridian.example/meridian/meridianpb"
)

type setReader struct{ key typedKey }

// Members iterates over the members in no particular order.
func (s setReader) Members(ctx context.Context) iter.Seq2[string, error] {
	return elements(ctx, s.key, func(e *pb.KeyElement) string { return string(e.Element.GetMember()) })
}

// Contains reports whether the set has a member.
func (s setReader) Contains(ctx context.Context, member string) (bool, error) {
	element, err := s.key.find(ctx, []byte(member))
	return element != nil, err
}

// Count returns the number of members.
func (s setReader) Count(ctx context.Context) (int, error) { return s.key.count(ctx) }

// A Set is a set in which an addition wins over a concurrent removal.
type Set struct{ setReader }

// Add returns how many members were new.
func (s Set) Add(ctx context.Context, members ...string) (int, error) {
	added, _, err := s.key.apply(ctx, convert(members, func(member string) *pb.Step {
		return s.key.step(&pb.Operation{Operation: &pb.Operation_Insert{Insert: []byte(member)}})
	})...)
	return added, err
}

// Remove returns how many members existed.
func (s Set) Remove(ctx context.Context, members ...string) (int, error) {
	_, removed, err := s.key.apply(ctx, convert(members, func(member string) *pb.Step {
		return s.key.step(&pb.Operation{Operation: &pb.Operation_Remove{Remove: []byte(member)}})
	})...)
	return removed, err
}

// Pop removes and returns up to count random members, at most 1,000. A map field does not support it.
func (s Set) Pop(ctx context.Context, count int) ([]string, error) {
	popped, err := s.key.pop(ctx, pb.Pop_END_RANDOM, count)
	return convert(popped, func(e *pb.Element) string { return string(e.GetMember()) }), err
}

// A GrowOnlySet is a set without removals.
type GrowOnlySet struct{ setReader }

// Add returns how many members were new.
func (s GrowOnlySet) Add(ctx context.Context, members ...string) (int, error) {
	added, _, err := s.key.apply(ctx, convert(members, func(member string) *pb.Step {
		return s.key.step(&pb.Operation{Operation: &pb.Operation_InsertForGood{InsertForGood: []byte(member)}})
	})...)
	return added, err
}
