package meridian

import (
	"context"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"meridian.example/meridian/internal/routing"
)

// A call is one request with all its attempts.
type call struct {
	client     *Client
	session    *Session
	method     string
	table, key string // An administrative call has no table.
	level      Consistency
	safety     safety

	failure    *Error // The most important error so far.
	mergeFault *MergeFault
}

func (c *Client) call(method string, safety safety) *call {
	return &call{client: c, method: method, safety: safety}
}

// send runs a unary call. The response is nil after an error.
func send[Response any](ctx context.Context, c *call, request proto.Message) (*Response, error) {
	response := new(Response)
	if err := c.run(ctx, request, response); err != nil {
		return nil, err
	}
	return response, nil
}

func (c *call) run(ctx context.Context, request proto.Message, response any) error {
	ctx, cancel := context.WithTimeout(ctx, c.client.config.Timeout)
	defer cancel()
	if c.session != nil {
		select {
		case c.session.running <- struct{}{}:
			defer func() { <-c.session.running }()
		case <-ctx.Done():
			return c.giveUp(ctx)
		}
	}
	if c.safety != readOnly && c.table != "" {
		if c.client.router.Writes.Enter(ctx) != nil {
			return c.giveUp(ctx)
		}
		defer c.client.router.Writes.Leave()
	}
	ctx = metadata.AppendToOutgoingContext(ctx, "meridian-request-id", uuid.NewString())
	return c.retry(ctx, c.plan(), func(ctx context.Context, node *routing.Node) *Error {
		return c.invoke(ctx, node, request, response)
	})
}

func (c *call) invoke(ctx context.Context, node *routing.Node, request proto.Message, response any) *Error {
	var tokens []string
	if c.session != nil {
		tokens = c.session.toSend()
	}
	for _, token := range tokens {
		ctx = metadata.AppendToOutgoingContext(ctx, sessionHeader, token)
	}
	var header metadata.MD
	var receiver peer.Peer
	if err := node.Conn.Invoke(ctx, c.method, request, response, grpc.Header(&header), grpc.Peer(&receiver)); err != nil {
		// gRPC names the peer of every request that it has handed to a connection.
		return c.translate(ctx, node, request, err, receiver.Addr != nil)
	}
	if token := header[sessionHeader]; c.session != nil && len(token) > 0 {
		c.session.answered(tokens, token[0])
	}
	if fault := header[mergeFaultHeader]; len(fault) > 0 {
		c.mergeFault = parseMergeFault(fault[0])
		c.client.config.OnMergeFault(c.table, *c.mergeFault)
	}
	return quorumRefusal(response)
}

// translate turns the gRPC error of an attempt into an Error.
func (c *call) translate(ctx context.Context, node *routing.Node, request proto.Message, err error, wasSent bool) *Error {
	mayApply := wasSent && c.safety != readOnly
	if detail := routing.Detail(err); detail != nil {
		e := fromDetail(detail)
		e.isUnknown = e.isUnknown && mayApply
		return e
	}
	code, why := status.Code(err), status.Convert(err).Message()
	if code == codes.Internal {
		if _, err := proto.Marshal(request); err != nil {
			return newError(ErrInvalid, "%v", err)
		}
	}
	if cause := context.Cause(ctx); cause != nil {
		why = cause.Error()
	}
	if !wasSent {
		return newError(ErrNotReached, "cannot reach %s: %s", node.Address, why)
	}
	e := newError(ErrNoAnswer, "%s did not answer: %s", node.Address, why)
	// These codes stand for a message that is too large.
	e.Retryable, e.isUnknown = code != codes.OutOfRange && code != codes.ResourceExhausted, mayApply
	return e
}

// refused returns the error for a write that the last attempt did not apply. An earlier one may have.
func (c *call) refused(err error) error {
	if c.failure != nil && c.failure.isUnknown {
		return c.failure
	}
	return err
}

func (c *call) malformed() error {
	e := newError(ErrUnsupported, "unexpected response to %s", c.method)
	e.isUnknown = c.safety != readOnly
	return e
}
