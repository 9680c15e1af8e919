package meridian

import (
	"context"

	"google.golang.org/grpc/codes"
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

	requestID  [16]byte
	failure    *Error // The most important error so far.
	mergeFault *MergeFault
}

func (c *Client) call(method string, safety safety) *call {
	return &call{client: c, method: method, safety: safety}
}

// send runs a unary call. The response is nil after an error.
func send[Response any, Message interface {
	*Response
	proto.Message
}](ctx context.Context, c *call, request proto.Message) (*Response, error) {
	response := new(Response)
	if err := c.run(ctx, request, Message(response)); err != nil {
		return nil, err
	}
	return response, nil
}

func (c *call) run(ctx context.Context, request, response proto.Message) error {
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
	c.requestID = newRequestID()
	return c.retry(ctx, c.plan(), func(attempt *routing.Attempt, node *routing.Node) *Error {
		return c.invoke(attempt, node, request, response)
	})
}

func (c *call) invoke(attempt *routing.Attempt, node *routing.Node, request, response proto.Message) *Error {
	e := exchange{call: c, attempt: attempt, node: node, request: request, response: response}
	if c.session != nil {
		e.tokens = c.session.toSend()
	}
	if err := e.run(); err != nil {
		return c.translate(attempt, node, request, err, e.wasSent)
	}
	if c.session != nil && e.nextToken != "" {
		c.session.answered(e.tokens, e.nextToken)
	}
	if e.mergeFault != "" {
		c.mergeFault = parseMergeFault(e.mergeFault)
		c.client.config.OnMergeFault(c.table, *c.mergeFault)
	}
	if e.partialContext != "" {
		c.client.config.OnPartialContext(parsePartialContext(e.partialContext))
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
