package meridian

import (
	"cmp"
	"context"
	"iter"

	pb "meridian.example/meridian/meridianpb"
)

// A Map holds named fields.
type Map struct{ key typedKey }

// Map returns the map at a key of a typed table.
func (t *Table) Map(key string) Map { return Map{t.whole(key).as(pb.KeyKind_KEY_KIND_MAP)} }

// Field gives access to a field that holds another data type.
func (m Map) Field(name string) Field {
	m.key.field = []byte(name)
	return Field(m)
}

// Set writes fields, and returns how many were new.
func (m Map) Set(ctx context.Context, values map[string][]byte) (int, error) {
	var steps []*pb.Step
	for name, value := range values {
		steps = append(steps, m.Field(name).key.step(&pb.Operation{Operation: &pb.Operation_Set{Set: value}}))
	}
	added, _, err := m.key.apply(ctx, steps...)
	return added, err
}

// Remove removes fields of any type, and returns how many existed.
func (m Map) Remove(ctx context.Context, fields ...string) (int, error) {
	_, removed, err := m.key.apply(ctx, convert(fields, func(name string) *pb.Step {
		return m.Field(name).key.step(&pb.Operation{Operation: &pb.Operation_Clear{Clear: true}})
	})...)
	return removed, err
}

// Get returns the string or number in a field, or fails with [ErrNotFound].
func (m Map) Get(ctx context.Context, field string) ([]byte, error) {
	element, err := m.Field(field).as(pb.KeyKind_KEY_KIND_VALUE).find(ctx)
	if element == nil {
		return nil, cmp.Or(err, ErrNotFound)
	}
	return element.GetValue(), nil
}

// A FieldValue is a field of a map or of a stream entry.
type FieldValue struct {
	Name  string
	Value []byte // Nil if a map's field holds neither a string nor a number.
}

// Fields iterates over the fields in no particular order.
func (m Map) Fields(ctx context.Context) iter.Seq2[FieldValue, error] {
	all := elements(ctx, m.key, func(e *pb.KeyElement) FieldValue {
		return FieldValue{string(e.Field), e.Element.GetValue()}
	})
	return func(yield func(FieldValue, error) bool) {
		var previous *string
		for field, err := range all {
			// A field that holds a collection has one element per member.
			isRepeat := err == nil && previous != nil && *previous == field.Name
			if !isRepeat && !yield(field, err) {
				return
			}
			previous = &field.Name
		}
	}
}

// Count returns the number of fields.
func (m Map) Count(ctx context.Context) (int, error) { return m.key.count(ctx) }
