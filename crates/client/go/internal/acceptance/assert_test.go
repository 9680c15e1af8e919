package acceptance

import (
	"context"
	"errors"
	"reflect"
	"testing"
	"time"

	"meridian.example/meridian"
)

const patience = 2 * time.Minute

// patiently has no deadline, which would let a client leave a hung node after half of it.
func patiently(t *testing.T) context.Context {
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(patience, cancel)
	return ctx
}

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for ctx := patiently(t); !condition(); {
		select {
		case <-ctx.Done():
			t.Fatal("gave up waiting until", what)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		check(t, err)
		return value
	}
}

func errorOf[T any](_ T, err error) error { return err }

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

// failsWith also checks that the outcome is unknown only if that is wanted.
func failsWith(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) || (want != meridian.ErrOutcomeUnknown && errors.Is(err, meridian.ErrOutcomeUnknown)) {
		t.Fatalf("got %v, want %v", err, want)
	}
}
