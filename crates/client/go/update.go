package meridian

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	pb "meridian.example/meridian/meridianpb"
)

// A Codec converts between an application's type and stored values.
type Codec[T any] struct {
	Encode func(T) ([]byte, error)
	Decode func([]byte) (T, error)
}

// JSON returns the codec that uses [encoding/json].
func JSON[T any]() Codec[T] {
	return Codec[T]{
		Encode: func(value T) ([]byte, error) { return json.Marshal(value) },
		Decode: func(data []byte) (value T, err error) {
			err = json.Unmarshal(data, &value)
			return value, err
		},
	}
}

// Bytes returns the codec that leaves values as they are.
func Bytes() Codec[[]byte] {
	same := func(data []byte) ([]byte, error) { return data, nil }
	return Codec[[]byte]{Encode: same, Decode: same}
}

// ErrDeleteKey makes [Update] delete the key when the change function returns it. No call fails
// with it.
var ErrDeleteKey = errors.New("meridian: delete the key")

// Update reads a key, passes its values to change, stores the result in their place and returns it.
// The key keeps its expiry.
//
// The function gets no value for a missing key, and several for siblings. It runs again if the key
// changed meanwhile, so it should have no side effects. If it fails, other than with
// [ErrDeleteKey], Update writes nothing and returns that error.
//
// After [ErrOutcomeUnknown], the change was applied once or not at all.
func Update[T any](ctx context.Context, t *Table, key string, codec Codec[T], change func(siblings []T) (T, error)) (T, error) {
	var result, zero T
	err := t.update(ctx, key, func(values []*pb.Value) (data []byte, err error) {
		siblings := make([]T, len(values))
		for i, value := range values {
			if siblings[i], err = codec.Decode(value.Value); err != nil {
				return nil, fmt.Errorf("meridian: decoding %q: %w", key, err)
			}
		}
		if result, err = change(siblings); errors.Is(err, ErrDeleteKey) {
			result = zero
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		data, err = codec.Encode(result)
		return nonNil(data), err
	})
	if err != nil {
		return zero, err
	}
	return result, nil
}

// update deletes the key if change returns nil.
func (t *Table) update(ctx context.Context, key string, change func([]*pb.Value) ([]byte, error)) error {
	deadline := time.Now().Add(t.client.config.Timeout)
	for pause := firstPause; ; pause = min(2*pause, maxPause) {
		read, err := send[pb.VersionsResponse](ctx, t.call(pb.Conditional_GetVersions_FullMethodName, key, readOnly),
			&pb.GetRequest{Table: t.name, Key: []byte(key), Consistency: t.level})
		if err != nil {
			return err
		}
		value, err := change(read.Result.GetValues())
		if err != nil || (value == nil && len(read.Versions) == 0) {
			return err
		}
		if err := t.replace(ctx, key, read, value); !errors.Is(err, ErrConditionFailed) {
			return err
		}
		if time.Now().After(deadline) {
			return ErrConflict
		}
		if err := sleep(ctx, rand.N(pause)); err != nil {
			return fmt.Errorf("%w: %w", ErrConflict, err)
		}
	}
}

// replace fails with ErrConditionFailed only if no attempt can have taken effect.
func (t *Table) replace(ctx context.Context, key string, read *pb.VersionsResponse, value []byte) error {
	item := &pb.Write{Key: []byte(key), Value: value, WriteId: newWriteID()}
	request := &pb.PutIfRequest{Put: &pb.PutRequest{Table: t.name, Item: item, Consistency: t.level}}
	put := func() error {
		return sendWrite(ctx, t.call(pb.Conditional_PutIf_FullMethodName, key, identified), request)
	}
	values := read.Result.GetValues()
	if len(values) == 0 {
		request.IfNoneMatch = &pb.VersionList{Any: true}
		return put()
	}
	request.IfMatch = &pb.VersionList{Versions: read.Versions}
	if len(values) == 1 {
		item.Expiry = &pb.Expiry{Kind: pb.Expiry_KIND_KEEP}
		// A merge function can show several stored values as one.
		if err := put(); !errors.Is(err, ErrSiblings) {
			return err
		}
	}
	item.Expiry = latestExpiry(values)
	return put()
}

func latestExpiry(values []*pb.Value) *pb.Expiry {
	latest := &pb.Expiry{Kind: pb.Expiry_KIND_AT}
	for _, value := range values {
		if value.ExpiresMs == nil {
			return &pb.Expiry{Kind: pb.Expiry_KIND_NEVER}
		}
		latest.Millis = max(latest.Millis, *value.ExpiresMs)
	}
	return latest
}
