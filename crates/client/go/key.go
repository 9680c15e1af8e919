package meridian

import (
	"context"
	"iter"
	"strings"

	pb "meridian.example/meridian/meridianpb"
)

const pageElements = 1000

// typedKey is a key of a typed table, or a field of its map. The data types build on its requests.
type typedKey struct {
	table *Table
	name  string
	field []byte // Nil for the key itself.
	kind  pb.KeyKind
}

func (k typedKey) step(operation *pb.Operation) *pb.Step {
	return &pb.Step{Field: k.field, Operation: operation}
}

func (k typedKey) change(ctx context.Context, request *pb.ChangeRequest) ([]*pb.StepResult, error) {
	if len(request.Steps) == 0 && request.Pop == nil {
		return nil, nil
	}
	request.Table, request.Consistency = k.table.name, k.table.level
	request.Key, request.WriteId = []byte(k.name), newWriteID()
	c := k.table.call(pb.Kv_Change_FullMethodName, k.name, identified)
	done, err := send[pb.ChangeResponse](ctx, c, request)
	if err == nil && len(done.Steps) < len(request.Steps) {
		return nil, c.malformed()
	}
	return done.GetSteps(), err
}

// apply returns how many of the elements that the steps address were missing, and how many existed.
func (k typedKey) apply(ctx context.Context, steps ...*pb.Step) (missing, existed int, err error) {
	request := &pb.ChangeRequest{Steps: steps}
	if k.kind == pb.KeyKind_KEY_KIND_MAP {
		// The other types follow from their operations.
		request.Kind = k.kind
	}
	results, err := k.change(ctx, request)
	for _, result := range results {
		if result.Existed {
			existed++
		}
	}
	return len(results) - existed, existed, err
}

// resultOf returns the element after an operation.
func (k typedKey) resultOf(ctx context.Context, operation *pb.Operation) (*pb.Element, error) {
	results, err := k.change(ctx, &pb.ChangeRequest{Steps: []*pb.Step{k.step(operation)}, Shows: pb.Shows_SHOWS_AFTER})
	if err != nil {
		return nil, err
	}
	return results[0].Element, nil
}

func (k typedKey) pop(ctx context.Context, end pb.Pop_End, count int) ([]*pb.Element, error) {
	if k.field != nil {
		return nil, newError(ErrInvalid, "cannot pop from a map field")
	}
	if count < 0 || count > pageElements {
		return nil, newError(ErrInvalid, "a pop takes 0 to %d members, not %d", pageElements, count)
	}
	results, err := k.change(ctx, &pb.ChangeRequest{Kind: k.kind, Pop: &pb.Pop{End: end, Count: uint32(count)}})
	return convert(results, (*pb.StepResult).GetElement), err
}

func (k typedKey) read(ctx context.Context, request *pb.ReadKeyRequest) (*pb.ReadKeyResponse, error) {
	request.Table, request.Consistency = k.table.name, k.table.level
	request.Key, request.Field = []byte(k.name), k.field
	found, err := send[pb.ReadKeyResponse](ctx, k.table.call(pb.Kv_ReadKey_FullMethodName, k.name, readOnly), request)
	if kind := found.GetKind(); kind != pb.KeyKind_KEY_KIND_UNSPECIFIED && kind != k.kind {
		return nil, k.wrongType()
	}
	return found, err
}

func (k typedKey) wrongType() error {
	name := strings.ToLower(strings.TrimPrefix(k.kind.String(), "KEY_KIND_"))
	return codedError("MER-1010", "the key does not hold a "+name)
}

// find returns the named member, or the element of a type that has only one, or nil.
func (k typedKey) find(ctx context.Context, member ...[]byte) (*pb.Element, error) {
	found, err := k.read(ctx, &pb.ReadKeyRequest{
		Part: &pb.ReadKeyRequest_Members_{Members: &pb.ReadKeyRequest_Members{Kind: k.kind, Names: member}},
	})
	if len(found.GetElements()) > 0 {
		return found.Elements[0].Element, nil
	}
	return nil, err
}

func (k typedKey) count(ctx context.Context) (int, error) {
	found, err := k.read(ctx, &pb.ReadKeyRequest{Part: &pb.ReadKeyRequest_Count{Count: true}})
	return int(found.GetCount()), err
}

func elements[T any](ctx context.Context, k typedKey, decode func(*pb.KeyElement) T) iter.Seq2[T, error] {
	return paged(func(cursor []byte) (Page[T], error) {
		page, err := k.read(ctx, &pb.ReadKeyRequest{
			Part: &pb.ReadKeyRequest_Page{Page: &pb.ReadKeyRequest_ElementPage{After: cursor, Limit: pageElements}},
		})
		return Page[T]{convert(page.GetElements(), decode), page.GetNext()}, err
	})
}
