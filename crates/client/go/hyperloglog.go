package meridian

import (
	"context"

	"meridian.example/meridian/internal/hyperloglog"
	pb "meridian.example/meridian/meridianpb"
)

// A HyperLogLog counts distinct items, with a standard error of 0.81%.
type HyperLogLog struct{ key typedKey }

// Add records items.
func (h HyperLogLog) Add(ctx context.Context, items ...string) error {
	_, _, err := h.key.apply(ctx, convert(items, func(item string) *pb.Step {
		return h.key.step(&pb.Operation{Operation: &pb.Operation_Observe{Observe: []byte(item)}})
	})...)
	return err
}

// Estimate returns the approximate number of distinct items.
func (h HyperLogLog) Estimate(ctx context.Context) (uint64, error) {
	rows, err := Collect(elements(ctx, h.key, func(e *pb.KeyElement) []byte { return e.Element.GetRegisters() }))
	if err != nil {
		return 0, err
	}
	estimate, ok := hyperloglog.Estimate(rows)
	if !ok {
		return 0, newError(ErrUnsupported, "unknown HyperLogLog encoding; upgrade the client")
	}
	return estimate, nil
}
