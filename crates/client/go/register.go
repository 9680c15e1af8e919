package meridian

import (
	"context"

	pb "meridian.example/meridian/meridianpb"
)

// A Register keeps all concurrently assigned values.
type Register struct{ key typedKey }

// Set replaces the values that this datacenter has seen.
func (r Register) Set(ctx context.Context, value []byte) error {
	_, _, err := r.key.apply(ctx, r.key.step(&pb.Operation{Operation: &pb.Operation_Assign{Assign: value}}))
	return err
}

// Get returns the values.
func (r Register) Get(ctx context.Context) ([][]byte, error) {
	element, err := r.key.find(ctx)
	return element.GetVersions().GetValues(), err
}

// A Flag is a boolean register. Of concurrent updates, true wins.
type Flag struct{ key typedKey }

// Set enables or disables the flag.
func (f Flag) Set(ctx context.Context, on bool) error {
	_, _, err := f.key.apply(ctx, f.key.step(&pb.Operation{Operation: &pb.Operation_Switch{Switch: on}}))
	return err
}

// Get reports whether the flag is enabled.
func (f Flag) Get(ctx context.Context) (bool, error) {
	element, err := f.key.find(ctx)
	return element != nil, err
}
