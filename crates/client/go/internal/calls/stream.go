package calls

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "meridian.example/meridian/meridianpb"
)

// MaxResponseBytes is large, because a client must read all siblings of a key to resolve them.
const MaxResponseBytes = 1 << 30

// Upper bounds of what the encoding adds. A call includes the prefix of a message of its own.
const (
	callOverhead  = 64
	tokenOverhead = 6
	cancelBytes   = 16
)

var errRetired = errors.New("the stream takes no more calls")

// An Attempt is the context of a call.
type Attempt interface {
	context.Context
	// Answering is called when a part of the response has arrived, and more will follow.
	Answering()
	// IsSilent reports whether the attempt has ended because the node was silent.
	IsSilent() bool
}

// A pending call has no last reply yet.
type pending struct {
	attempt Attempt
	call    *pb.Call
	size    int
	done    chan struct{} // Closed once reply or err is set.

	isSent, isCancelled bool
	parts               []byte
	reply               *pb.CallReply
	err                 error
}

type stream struct {
	link       pb.Calls_OpenClient
	reset      context.CancelFunc
	limits     *pb.CallLimits
	slots      chan struct{} // Holds an element for each pending call.
	wake       chan struct{} // Tells the writer to look for work.
	retired    chan struct{} // Closed when the stream takes no more calls.
	isHalfUsed atomic.Bool

	mu        sync.Mutex
	pending   map[uint64]*pending
	unsent    []*pending
	cancelled []uint64
	lastID    uint64
	usedBytes uint64
	isLeft    bool // A caller has given up on the node.
}

// openStream returns the stream with its first message, or nil if the node offers none.
func openStream(ctx context.Context, reset context.CancelFunc, conn *grpc.ClientConn) (*stream, *pb.CallReplyBatch) {
	link, err := pb.NewCallsClient(conn).Open(ctx)
	if err != nil {
		return nil, nil
	}
	first, _ := link.Recv() // Unary calls report the fault, if there is one.
	if first.GetLimits().GetCalls() == 0 {
		return nil, nil
	}
	return &stream{
		link:    link,
		reset:   reset,
		limits:  first.Limits,
		slots:   make(chan struct{}, first.Limits.Calls),
		wake:    make(chan struct{}, 1),
		retired: make(chan struct{}),
		pending: map[uint64]*pending{},
	}, first
}

func (s *stream) send(attempt Attempt, call *pb.Call) (reply *pb.CallReply, wasSent bool, err error) {
	size := callOverhead + len(call.Method) + len(call.Request) + len(call.RequestId)
	for _, token := range call.Session {
		size += tokenOverhead + len(token)
	}
	if size > int(s.limits.BatchBytes) {
		return nil, false, ErrNotCarried
	}
	if err := s.takeSlot(attempt); err != nil {
		return nil, false, err
	}
	p := &pending{attempt: attempt, call: call, size: size, done: make(chan struct{})}
	if err := s.enqueue(p); err != nil {
		<-s.slots
		return nil, false, err
	}
	select {
	case <-p.done:
		return p.reply, p.isSent, p.err
	case <-attempt.Done():
		if attempt.IsSilent() {
			s.leave()
		}
		return nil, s.cancel(p), status.FromContextError(attempt.Err()).Err()
	}
}

func (s *stream) takeSlot(ctx context.Context) error {
	select {
	case s.slots <- struct{}{}: // This costs far less than the full select.
		return nil
	default:
	}
	select {
	case s.slots <- struct{}{}:
		return nil
	case <-s.retired:
		return errRetired
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}

func (s *stream) enqueue(p *pending) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isRetired() {
		return errRetired
	}
	if s.usedBytes+uint64(p.size) > s.limits.StreamBytes {
		return ErrNotCarried
	}
	if s.usedBytes += uint64(p.size); s.usedBytes >= s.limits.StreamBytes/2 {
		s.isHalfUsed.Store(true)
	}
	s.lastID++
	p.call.Id, s.pending[s.lastID] = s.lastID, p
	if s.unsent = append(s.unsent, p); len(s.unsent) == 1 {
		s.wakeWriter()
	}
	return nil
}

// cancel reports whether the call was sent. It then keeps its slot until the node has answered it.
func (s *stream) cancel(p *pending) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch id := p.call.Id; {
	case s.pending[id] != p:
	case p.isSent:
		p.isCancelled, p.parts, s.cancelled = true, nil, append(s.cancelled, id)
		s.wakeWriter()
	default:
		s.unsent = slices.DeleteFunc(s.unsent, func(other *pending) bool { return other == p })
		s.finish(id, nil)
	}
	s.resetIfDeserted()
	return p.isSent
}

// leave gives up on a silent node. Cancellations can wait behind flow control, so that a frozen node
// would start their calls when it resumes, but a reset of the stream cannot.
func (s *stream) leave() {
	s.retire()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isLeft = true
}

// resetIfDeserted needs the lock.
func (s *stream) resetIfDeserted() {
	if !s.isLeft {
		return
	}
	for _, p := range s.pending {
		if !p.isCancelled {
			return
		}
	}
	s.reset()
}

// finish needs the lock.
func (s *stream) finish(id uint64, err error) {
	p := s.pending[id]
	delete(s.pending, id)
	<-s.slots
	p.err = err
	close(p.done)
	if len(s.pending) == 0 && s.isRetired() {
		s.wakeWriter()
	}
}

func (s *stream) wakeWriter() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

func (s *stream) isRetired() bool {
	select {
	case <-s.retired:
		return true
	default:
		return false
	}
}

// retire lets the pending calls end, and then closes the stream.
func (s *stream) retire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isRetired() {
		close(s.retired)
		s.wakeWriter()
	}
}

// write sends batches until the stream is retired and has no pending call.
func (s *stream) write() {
	for range s.wake {
		if len(s.slots) > 1 {
			runtime.Gosched() // Callers that can run join the batch. A lone call does not wait.
		}
		batch, isFinished := s.nextBatch()
		if isFinished {
			s.link.CloseSend()
			return
		}
		// After an error, the reader ends the pending calls.
		if len(batch.Calls)+len(batch.Cancel) > 0 && s.link.Send(batch) != nil {
			return
		}
	}
}

func (s *stream) nextBatch() (batch *pb.CallBatch, isFinished bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	room, now := int(s.limits.BatchBytes), time.Now()
	cancels := min(len(s.cancelled), room/cancelBytes)
	batch = &pb.CallBatch{Calls: make([]*pb.Call, 0, len(s.unsent)), Cancel: s.cancelled[:cancels]}
	s.cancelled, room = s.cancelled[cancels:], room-cancels*cancelBytes
	s.usedBytes += uint64(cancels * cancelBytes)
	for _, p := range s.unsent {
		if room -= p.size; room < 0 {
			break
		}
		if deadline, ok := p.attempt.Deadline(); ok {
			p.call.TimeoutMicros = uint64(max(deadline.Sub(now).Microseconds(), 1))
		}
		p.isSent, batch.Calls = true, append(batch.Calls, p.call)
	}
	if s.unsent = slices.Delete(s.unsent, 0, len(batch.Calls)); len(s.unsent)+len(s.cancelled) > 0 {
		s.wakeWriter()
	}
	return batch, len(s.pending) == 0 && s.isRetired()
}

// read delivers replies until the stream ends, and returns why it did.
func (s *stream) read(batch *pb.CallReplyBatch) (err error) {
	for ; err == nil; batch, err = s.link.Recv() {
		if batch.ClosingAfter != nil {
			s.retire()
		}
		s.deliver(batch)
	}
	return err
}

func (s *stream) deliver(batch *pb.CallReplyBatch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, reply := range batch.Replies {
		if p := s.pending[reply.Id]; p != nil && p.isSent && p.receive(reply) {
			s.finish(reply.Id, p.err)
		}
	}
	if batch.ClosingAfter != nil {
		s.handBack(*batch.ClosingAfter)
	}
	s.resetIfDeserted()
}

// receive reports whether the reply is the call's last.
func (p *pending) receive(reply *pb.CallReply) bool {
	switch {
	case p.isCancelled || p.err != nil:
	case reply.Failure != nil:
		p.err = statusOf(reply.Failure)
	case len(p.parts)+len(reply.Response) > MaxResponseBytes:
		p.parts, p.err = nil, status.Error(codes.ResourceExhausted, "the response is too large")
	case reply.More:
		p.parts = append(p.parts, reply.Response...)
		p.attempt.Answering()
	default:
		if p.reply = reply; p.parts != nil {
			reply.Response = append(p.parts, reply.Response...)
		}
	}
	return !reply.More
}

// handBack ends the calls that the node will not start. It needs the lock.
func (s *stream) handBack(lastStarted uint64) {
	for id, p := range s.pending {
		if id > lastStarted || !p.isSent {
			s.finish(id, ErrNotCarried)
		}
	}
	s.unsent = nil
}

// end fails the unanswered calls. The stream's status is not theirs, which could claim that they had no effect.
func (s *stream) end(cause error) {
	s.retire()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handBack(s.lastID)
	lost := status.Errorf(codes.Unavailable, "the stream of calls ended: %s", status.Convert(cause).Message())
	for id := range s.pending {
		s.finish(id, lost)
	}
}

// statusOf returns the error that the unary call would have had.
func statusOf(failure *pb.CallFailure) error {
	s := status.New(codes.Unknown, "").Proto()
	if proto.Unmarshal(failure.Details, s) != nil {
		s.Details = nil
	}
	if s.Code, s.Message = failure.Code, failure.Message; s.Code == int32(codes.OK) {
		s.Code = int32(codes.Unknown)
	}
	return status.ErrorProto(s)
}
