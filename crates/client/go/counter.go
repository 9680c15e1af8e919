package meridian

import (
	"context"
	"strconv"

	pb "meridian.example/meridian/meridianpb"
)

// A Counter is a number whose concurrent increments add up.
type Counter struct{ key typedKey }

// Increment adds an amount, which can be negative, and returns the new value in this datacenter.
func (c Counter) Increment(ctx context.Context, amount int64) (int64, error) {
	return asInteger(c.key.resultOf(ctx, &pb.Operation{Operation: &pb.Operation_Add{Add: amount}}))
}

// IncrementFloat adds in exact decimal arithmetic, and returns the float nearest to the new value.
func (c Counter) IncrementFloat(ctx context.Context, amount float64) (float64, error) {
	return asFloat(c.key.resultOf(ctx, &pb.Operation{Operation: &pb.Operation_AddFloat{AddFloat: amount}}))
}

// Get returns the value, or fails with [ErrNotCountable] if that is not an int64.
func (c Counter) Get(ctx context.Context) (int64, error) { return asInteger(c.key.find(ctx)) }

// GetFloat returns the float nearest to the value.
func (c Counter) GetFloat(ctx context.Context) (float64, error) { return asFloat(c.key.find(ctx)) }

// A GrowOnlyCounter never decreases.
type GrowOnlyCounter struct{ key typedKey }

// Increment returns the new value in this datacenter.
func (c GrowOnlyCounter) Increment(ctx context.Context, amount uint32) (int64, error) {
	return asInteger(c.key.resultOf(ctx, &pb.Operation{Operation: &pb.Operation_Grow{Grow: amount}}))
}

// Get returns the value.
func (c GrowOnlyCounter) Get(ctx context.Context) (int64, error) { return asInteger(c.key.find(ctx)) }

func asInteger(element *pb.Element, err error) (int64, error) {
	if element == nil {
		return 0, err
	}
	return countable(strconv.ParseInt(string(element.GetValue()), 10, 64))
}

func asFloat(element *pb.Element, err error) (float64, error) {
	if element == nil {
		return 0, err
	}
	return countable(strconv.ParseFloat(string(element.GetValue()), 64))
}

func countable[T int64 | float64](number T, err error) (T, error) {
	if err != nil {
		return 0, codedError("MER-1011", "the value is not a number of the requested type")
	}
	return number, nil
}
