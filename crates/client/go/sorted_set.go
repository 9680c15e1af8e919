package meridian

import (
	"cmp"
	"context"
	"iter"

	pb "meridian.example/meridian/meridianpb"
)

// A SortedSet holds members with scores. In a map field it has no Range, PopMin or PopMax.
type SortedSet struct{ key typedKey }

// Scored is a member of a [SortedSet].
type Scored struct {
	Member string
	Score  float64
}

func (s Scored) encode() *pb.ScoredMember {
	return &pb.ScoredMember{Member: []byte(s.Member), Score: s.Score}
}

func newScored(e *pb.Element) Scored {
	return Scored{string(e.GetScored().GetMember()), e.GetScored().GetScore()}
}

func scoredOf(e *pb.KeyElement) Scored { return newScored(e.Element) }

// Add sets scores, and returns how many members were new.
func (s SortedSet) Add(ctx context.Context, members ...Scored) (int, error) {
	added, _, err := s.key.apply(ctx, convert(members, func(member Scored) *pb.Step {
		return s.key.step(&pb.Operation{Operation: &pb.Operation_Score{Score: member.encode()}})
	})...)
	return added, err
}

// Increment returns the new score.
func (s SortedSet) Increment(ctx context.Context, member string, amount float64) (float64, error) {
	element, err := s.key.resultOf(ctx, &pb.Operation{Operation: &pb.Operation_Raise{Raise: Scored{member, amount}.encode()}})
	return newScored(element).Score, err
}

// Remove returns how many members existed.
func (s SortedSet) Remove(ctx context.Context, members ...string) (int, error) {
	_, removed, err := s.key.apply(ctx, convert(members, func(member string) *pb.Step {
		return s.key.step(&pb.Operation{Operation: &pb.Operation_Unscore{Unscore: []byte(member)}})
	})...)
	return removed, err
}

// PopMin removes and returns the count lowest members, at most 1,000.
func (s SortedSet) PopMin(ctx context.Context, count int) ([]Scored, error) {
	popped, err := s.key.pop(ctx, pb.Pop_END_LOWEST, count)
	return convert(popped, newScored), err
}

// PopMax removes and returns the count highest members, at most 1,000.
func (s SortedSet) PopMax(ctx context.Context, count int) ([]Scored, error) {
	popped, err := s.key.pop(ctx, pb.Pop_END_HIGHEST, count)
	return convert(popped, newScored), err
}

// Score returns a member's score, or fails with [ErrNotFound].
func (s SortedSet) Score(ctx context.Context, member string) (float64, error) {
	element, err := s.key.find(ctx, []byte(member))
	if element == nil {
		return 0, cmp.Or(err, ErrNotFound)
	}
	return newScored(element).Score, nil
}

// Members iterates over the members in no particular order.
func (s SortedSet) Members(ctx context.Context) iter.Seq2[Scored, error] {
	return elements(ctx, s.key, scoredOf)
}

// A ScoreRange selects members of a [SortedSet].
type ScoreRange struct {
	Min, Max *float64 // Inclusive. Nil means no bound.
	Reverse  bool
	Offset   uint64
	Limit    uint64 // At most 1,000. Zero means the whole range, which is fetched page by page.
}

// Range returns members in the order of their scores.
func (s SortedSet) Range(ctx context.Context, r ScoreRange) ([]Scored, error) {
	selection := &pb.Selection{Kind: s.key.kind, Reversed: r.Reverse, Skip: r.Offset, Count: cmp.Or(r.Limit, pageElements)}
	if r.Min != nil || r.Max != nil {
		selection.Span = &pb.Selection_Scores{Scores: &pb.Selection_ScoreRange{Min: r.Min, Max: r.Max}}
	}
	members := []Scored{}
	for {
		found, err := s.key.read(ctx, &pb.ReadKeyRequest{Part: &pb.ReadKeyRequest_Selected{Selected: selection}})
		if err != nil {
			return nil, err
		}
		members = append(members, convert(found.GetElements(), scoredOf)...)
		if r.Limit > 0 || len(found.GetElements()) < pageElements {
			return members, nil
		}
		selection.Skip += pageElements
	}
}

// Count returns the number of members.
func (s SortedSet) Count(ctx context.Context) (int, error) { return s.key.count(ctx) }
