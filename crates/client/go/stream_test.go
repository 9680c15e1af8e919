package meridian_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"meridian.example/meridian"
	pb "meridian.example/meridian/meridianpb"
)

// A nodeStream is the node's end of a stream of calls.
type nodeStream struct {
	grpc.ServerStream
	batches chan *pb.CallBatch // Closed when the client ends its side.
	end     chan error
}

func (s *scripted) serveCalls(node string, stream grpc.ServerStream) error {
	if s.streams == nil || node != "us-1" {
		return status.Error(codes.Unimplemented, "")
	}
	n := &nodeStream{stream, make(chan *pb.CallBatch, 100), make(chan error)}
	go func() {
		defer close(n.batches)
		for batch := new(pb.CallBatch); stream.RecvMsg(batch) == nil; batch = new(pb.CallBatch) {
			n.batches <- batch
		}
	}()
	s.streams <- n
	select {
	case err := <-n.end:
		return err
	case <-stream.Context().Done():
		return nil
	}
}

func (n *nodeStream) reply(replies ...*pb.CallReply) {
	n.SendMsg(&pb.CallReplyBatch{Replies: replies})
	synctest.Wait()
}

// expect compares the ids of all that has arrived, and returns the calls.
func (n *nodeStream) expect(t *testing.T, calls, cancels []uint64) []*pb.Call {
	t.Helper()
	var got pb.CallBatch
	for synctest.Wait(); len(n.batches) > 0; {
		proto.Merge(&got, <-n.batches)
	}
	if !slices.EqualFunc(got.Calls, calls, func(c *pb.Call, id uint64) bool { return c.Id == id }) || !slices.Equal(got.Cancel, cancels) {
		t.Fatalf("got %v, want the calls %v and the cancellations %v", &got, calls, cancels)
	}
	return got.Calls
}

func encoded(message proto.Message) []byte {
	data, _ := proto.Marshal(message)
	return data
}

func appliedReply(id uint64) *pb.CallReply { return &pb.CallReply{Id: id, Response: encoded(applied)} }

// streaming is a client with an open stream to us-1, which takes two calls at a time.
type streaming struct {
	*scripted
	client *meridian.Client
	table  *meridian.Table
	node   *nodeStream
}

func withStream(t *testing.T, config meridian.Config, test func(*testing.T, *streaming)) {
	synctest.Test(t, func(t *testing.T) {
		s := &streaming{scripted: &scripted{streams: make(chan *nodeStream, 10)}}
		s.client = s.connect(t, config)
		s.table = s.client.Table("app.kv")
		s.expectUnary(t, t.Context(), nil)
		s.node = s.accept()
		test(t, s)
	})
}

func (s *streaming) accept() *nodeStream {
	node := <-s.streams
	node.SendMsg(&pb.CallReplyBatch{Limits: &pb.CallLimits{Calls: 2, BatchBytes: 1 << 16, StreamBytes: 100_000}})
	synctest.Wait()
	return node
}

func (s *streaming) expectUnary(t *testing.T, ctx context.Context, value []byte) {
	t.Helper()
	expectError(t, s.table.Put(ctx, "k", value), nil)
	s.expect(t, "us-1")
}

// start returns once the call can do no more.
func start(call func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- call() }()
	synctest.Wait()
	return result
}

func (s *streaming) put(ctx context.Context, value []byte) <-chan error {
	return start(func() error { return s.table.Put(ctx, "k", value) })
}

func TestAPartialContextIsReportedBeforeTheWriteReturns(t *testing.T) {
	var got meridian.PartialContext
	withStream(t, meridian.Config{OnPartialContext: func(it meridian.PartialContext) { got = it }}, func(t *testing.T, s *streaming) {
		put := s.put(t.Context(), nil)
		s.node.expect(t, []uint64{1}, nil)
		reply := appliedReply(1)
		reply.PartialContext = "table=app.kv; key=a%3B+; keys=2"
		s.node.reply(reply)
		expectError(t, <-put, nil)
		if got != (meridian.PartialContext{Table: "app.kv", Key: "a;+", Keys: 2}) {
			t.Errorf("got %+v", got)
		}
	})
}

func TestRepliesComeInAnyOrderAndInParts(t *testing.T) {
	withStream(t, meridian.Config{OnMergeFault: func(string, meridian.MergeFault) {}}, func(t *testing.T, s *streaming) {
		session := s.client.Session([]byte("old"))
		var row meridian.Row
		get := start(func() (err error) {
			row, err = session.Table("app.kv").Get(t.Context(), "k")
			return err
		})
		put := s.put(t.Context(), nil)
		call := s.node.expect(t, []uint64{1, 2}, nil)[0]
		if call.Method != pb.Kv_Get_FullMethodName || call.TimeoutMicros != 2_500_000 || len(call.RequestId) != 16 || string(call.Session[0]) != "old" {
			t.Errorf("got %v", call)
		}
		response := encoded(found([]byte("value")))
		s.node.reply(&pb.CallReply{Id: 1, Response: response[:3], More: true}, appliedReply(2))
		expectError(t, <-put, nil)
		<-time.After(4 * time.Second) // A response that has begun gets more than half of the time.
		s.node.reply(&pb.CallReply{Id: 1, Response: response[3:], Session: []byte("new"), MergeFault: "function=f"})
		expectError(t, <-get, nil)
		if value, _ := row.Value(); string(value) != "value" || row.MergeFault.Function != "f" || string(slices.Concat(session.Tokens()...)) != "new" {
			t.Errorf("got %+v and the tokens %q", row, session.Tokens())
		}
		s.expect(t, "")
	})
}

func TestAFailureOnTheStreamIsThatOfAUnaryCall(t *testing.T) {
	withStream(t, meridian.Config{Attempts: 1}, func(t *testing.T, s *streaming) {
		detailed, plain := s.put(t.Context(), nil), s.put(t.Context(), nil)
		s.node.reply(
			&pb.CallReply{Id: 1, Failure: &pb.CallFailure{Code: int32(codes.Unavailable), Details: encoded(status.Convert(overloaded).Proto())}},
			&pb.CallReply{Id: 2, Failure: &pb.CallFailure{Code: int32(codes.PermissionDenied), Message: "MER-0010 not_applied: no role"}})
		expectError(t, <-detailed, meridian.ErrOverloaded)
		expectError(t, <-plain, meridian.ErrForbidden)
	})
}

func TestACancelledCallKeepsItsSlotAndSparesTheOthers(t *testing.T) {
	withStream(t, meridian.Config{}, func(t *testing.T, s *streaming) {
		ctx, cancel := context.WithCancel(t.Context())
		sent, other, unsent, waiting := s.put(ctx, nil), s.put(t.Context(), nil), s.put(ctx, nil), s.put(t.Context(), nil)
		cancel()
		expectError(t, <-sent, meridian.ErrOutcomeUnknown)
		expectError(t, <-unsent, meridian.ErrNotReached)
		s.node.expect(t, []uint64{1, 2}, []uint64{1})
		s.node.reply(&pb.CallReply{Id: 1, Failure: &pb.CallFailure{Code: int32(codes.Canceled)}})
		s.node.expect(t, []uint64{3}, nil)
		s.node.reply(appliedReply(3), appliedReply(2))
		expectError(t, <-other, nil)
		expectError(t, <-waiting, nil)
		s.expect(t, "")
	})
}

func TestACallLeavesTheStreamOfASilentNode(t *testing.T) {
	withStream(t, meridian.Config{Timeout: time.Hour}, func(t *testing.T, s *streaming) {
		s.hung = []string{"us-1"}
		put := s.put(t.Context(), nil)
		unrepeatable := start(func() error {
			_, err := s.table.Persist(t.Context(), "k")
			return err
		})
		<-time.After(time.Second)
		s.expect(t, "us-2")
		expectError(t, <-put, nil)
		s.node.expect(t, []uint64{1, 2}, []uint64{1})
		s.node.reply(&pb.CallReply{Id: 2})
		expectError(t, <-unrepeatable, nil)
		if s.node.Context().Err() == nil {
			t.Error("the stream was not reset when its last caller had left")
		}
	})
}

func TestCallsThatAClosingNodeHasNotStartedCostNoAttempt(t *testing.T) {
	withStream(t, meridian.Config{Attempts: 1}, func(t *testing.T, s *streaming) {
		started, refused, waiting := s.put(t.Context(), nil), s.put(t.Context(), nil), s.put(t.Context(), nil)
		s.node.SendMsg(&pb.CallReplyBatch{ClosingAfter: proto.Uint64(1)})
		expectError(t, <-refused, nil)
		expectError(t, <-waiting, nil)
		s.expect(t, "us-1 us-1")
		s.node.reply(appliedReply(1))
		expectError(t, <-started, nil)
		s.node.end <- nil
		s.expectUnary(t, t.Context(), nil)
		s.accept()
	})
}

func TestTheStatusOfABrokenStreamIsNotThatOfItsCalls(t *testing.T) {
	for _, end := range []error{nil, overloaded, status.Error(codes.Unauthenticated, "")} {
		withStream(t, meridian.Config{Attempts: 1, Endpoints: []string{"us-1:1"}, DisableDiscovery: true}, func(t *testing.T, s *streaming) {
			put := s.put(t.Context(), nil)
			s.node.end <- end
			expectError(t, <-put, meridian.ErrOutcomeUnknown)
			for streams := range 2 {
				s.expectUnary(t, t.Context(), nil)
				if <-time.After(10 * time.Second); len(s.streams) != streams {
					t.Errorf("the client opened %d streams, want %d", len(s.streams), streams)
				}
			}
		})
	}
}

func TestAHalfUsedStreamIsReplaced(t *testing.T) {
	withStream(t, meridian.Config{}, func(t *testing.T, s *streaming) {
		first := s.put(t.Context(), megabyte[:60_000])
		s.expectUnary(t, t.Context(), megabyte[:60_000]) // The stream has no room for it.
		next := s.accept()
		second := s.put(t.Context(), nil)
		next.expect(t, []uint64{1}, nil)
		s.node.expect(t, []uint64{1}, nil)
		for _, node := range []*nodeStream{s.node, next} {
			node.reply(appliedReply(1))
		}
		expectError(t, <-first, nil)
		expectError(t, <-second, nil)
		if batch, isOpen := <-s.node.batches; isOpen {
			t.Errorf("got %v on the old stream", batch)
		}
	})
}

func TestWhatTheStreamCannotCarryIsAUnaryCall(t *testing.T) {
	withStream(t, meridian.Config{}, func(t *testing.T, s *streaming) {
		s.expectUnary(t, t.Context(), megabyte[:1<<16])
		s.expectUnary(t, metadata.AppendToOutgoingContext(t.Context(), "tenant", "a"), nil)
		s.node.expect(t, nil, nil)
	})
}
