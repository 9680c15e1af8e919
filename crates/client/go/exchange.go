package meridian

import (
	"encoding/binary"
	"math/rand/v2"
	"uuid"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"meridian.example/meridian/internal/calls"
	"meridian.example/meridian/internal/routing"
	pb "meridian.example/meridian/meridianpb"
)

// An exchange is the request of one attempt, and what comes back.
type exchange struct {
	call              *call
	attempt           *routing.Attempt
	node              *routing.Node
	request, response proto.Message
	tokens            []string

	wasSent                               bool
	nextToken, mergeFault, partialContext string
}

// run returns a gRPC error, whichever way the request took.
func (e *exchange) run() error {
	e.attempt.Sending(proto.Size(e.request))
	if err := e.onStream(); err != calls.ErrNotCarried {
		return err
	}
	return e.unary()
}

func (e *exchange) onStream() error {
	// The application's interceptors and metadata need an RPC for each call.
	md, _ := metadata.FromOutgoingContext(e.attempt)
	if len(md) > 0 || len(e.call.client.config.DialOptions) > 0 || !calls.Carries(e.call.method) || !e.node.Calls.IsOpen() {
		return calls.ErrNotCarried
	}
	request, err := proto.MarshalOptions{UseCachedSize: true}.Marshal(e.request)
	if err != nil {
		return status.Error(codes.Internal, err.Error())
	}
	call := &pb.Call{Method: e.call.method, Request: request, RequestId: e.call.requestID[:]}
	for _, token := range e.tokens {
		call.Session = append(call.Session, []byte(token))
	}
	var reply *pb.CallReply
	if reply, e.wasSent, err = e.node.Calls.Send(e.attempt, call); err != nil {
		return err
	}
	if err := proto.Unmarshal(reply.Response, e.response); err != nil {
		return status.Error(codes.Internal, err.Error())
	}
	e.nextToken, e.mergeFault, e.partialContext = string(reply.Session), reply.MergeFault, reply.PartialContext
	return nil
}

func (e *exchange) unary() error {
	pairs := []string{"meridian-request-id", uuid.UUID(e.call.requestID).String()}
	for _, token := range e.tokens {
		pairs = append(pairs, sessionHeader, token)
	}
	var header metadata.MD
	var receiver peer.Peer
	ctx := metadata.AppendToOutgoingContext(e.attempt, pairs...)
	err := e.node.Conn.Invoke(ctx, e.call.method, e.request, e.response, grpc.Header(&header), grpc.Peer(&receiver))
	// gRPC names the peer of every request that it has handed to a connection.
	e.wasSent = receiver.Addr != nil
	if token := header[sessionHeader]; len(token) > 0 {
		e.nextToken = token[0]
	}
	if fault := header[mergeFaultHeader]; len(fault) > 0 {
		e.mergeFault = fault[0]
	}
	if report := header[partialContextHeader]; len(report) > 0 {
		e.partialContext = report[0]
	}
	return err
}

// newRequestID returns a version 4 UUID. It only joins log lines, so it needs no system call.
func newRequestID() (id [16]byte) {
	binary.LittleEndian.PutUint64(id[:8], rand.Uint64())
	binary.LittleEndian.PutUint64(id[8:], rand.Uint64())
	id[6], id[8] = id[6]&0x0f|0x40, id[8]&0x3f|0x80
	return id
}
