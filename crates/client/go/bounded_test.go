package meridian_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"meridian.example/meridian"
	pb "meridian.example/meridian/meridianpb"
)

func TestRefusedLocalDecrement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refused := &pb.BoundedResponse{Refusal: pb.BoundedRefusal_BOUNDED_REFUSAL_NONE_LEFT_HERE, Value: 7}
		s := &scripted{script: []any{refused, lost, refused}}
		stock := s.connect(t, meridian.Config{}).Table("app.kv").BoundedCounter("k")
		if state, err := stock.Local().Decrement(t.Context(), 1); !errors.Is(err, meridian.ErrNoneLeftHere) || state.Value != 7 {
			t.Errorf("got %v, %v", state, err)
		}
		var request pb.AddBoundedRequest
		if err := proto.Unmarshal([]byte(s.expect(t, "us-1")[0]), &request); err != nil || !request.Local || len(request.WriteId) != 16 || request.WriteId[6]>>4 != 7 {
			t.Errorf("sent %v, %v", &request, err)
		}
		if _, err := stock.Decrement(t.Context(), 1); !errors.Is(err, meridian.ErrOutcomeUnknown) {
			t.Errorf("a refusal after a lost attempt gave %v", err)
		}
	})
}
