package meridian

import (
	"errors"
	"fmt"

	pb "meridian.example/meridian/meridianpb"
)

// ErrOutcomeUnknown matches the error of a write that may have been applied, or may still be. After
// any other error, the write was not applied. A [BatchError] describes only the keys that failed.
var ErrOutcomeUnknown = errors.New("meridian: the write may have been applied")

// The reasons for which a call fails. Test for them with [errors.Is].
var (
	ErrNotFound        = errors.New("meridian: not found")
	ErrConditionFailed = errors.New("meridian: the condition does not hold")
	ErrConflict        = errors.New("meridian: other writers kept changing the key")
	ErrSiblings        = errors.New("meridian: the key has too many siblings")
	ErrWrongType       = errors.New("meridian: the key holds another data type")
	ErrNotCountable    = errors.New("meridian: the value is not a number, or would overflow")
	ErrSoldOut         = errors.New("meridian: all datacenters together have too little")
	ErrNoneLeftHere    = errors.New("meridian: other datacenters hold the rest")
	ErrCursorExpired   = errors.New("meridian: the changes since the cursor are gone")
	ErrPartialContext  = errors.New("meridian: the context covers only part of a final fold")

	ErrInvalid         = errors.New("meridian: invalid request")
	ErrUnknownTable    = errors.New("meridian: unknown table")
	ErrSchema          = errors.New("meridian: the definition exists already or is invalid")
	ErrUnauthenticated = errors.New("meridian: the login is missing, wrong or throttled")
	ErrForbidden       = errors.New("meridian: the user lacks a role")
	ErrUnsupported     = errors.New("meridian: the node and the client are incompatible")
	ErrClosed          = errors.New("meridian: the client is closed")

	ErrNotReached    = errors.New("meridian: the request was not sent")
	ErrNoAnswer      = errors.New("meridian: the request got no answer")
	ErrUnavailable   = errors.New("meridian: too few replicas are alive")
	ErrTimeout       = errors.New("meridian: too few replicas responded in time")
	ErrOverloaded    = errors.New("meridian: the node is overloaded")
	ErrSessionBehind = errors.New("meridian: no reachable replica has caught up with the session")
)

var reasons = map[string]error{
	"MER-0001": ErrUnauthenticated,
	"MER-0002": ErrInvalid,
	"MER-0003": ErrInvalid,
	"MER-0004": ErrUnsupported,
	"MER-0005": ErrOverloaded,
	"MER-0010": ErrForbidden,
	"MER-0011": ErrUnauthenticated,
	"MER-1001": ErrInvalid,
	"MER-1002": ErrInvalid,
	"MER-1003": ErrInvalid,
	"MER-1004": ErrUnknownTable,
	"MER-1005": ErrSchema,
	"MER-1006": ErrInvalid,
	"MER-1007": ErrSiblings,
	"MER-1008": ErrInvalid,
	"MER-1010": ErrWrongType,
	"MER-1011": ErrNotCountable,
	"MER-1012": ErrCursorExpired,
	"MER-1013": ErrPartialContext,
	"MER-2001": ErrUnavailable,
	"MER-2002": ErrTimeout,
	"MER-2004": ErrOverloaded,
	"MER-2006": ErrSessionBehind,
}

// An Error describes a failed request. It wraps its reason, such as [ErrUnavailable], and where they
// apply [ErrOutcomeUnknown] and the error of the call's context.
type Error struct {
	Code      string // The MER-nnnn of docs/reference/errors.md, or empty.
	Message   string
	Retryable bool // Whether the same request may succeed later. Check ErrOutcomeUnknown first.

	reason    error
	ended     error // Why the call could not go on.
	isUnknown bool
	detail    *pb.ErrorDetail // Nil if no node answered.
}

func (e *Error) Error() string {
	text := e.Message
	if e.Code != "" {
		text = e.Code + ": " + text
	}
	if e.ended != nil {
		text += " (" + e.ended.Error() + ")"
	}
	if e.isUnknown {
		text += "; the write may have been applied"
	}
	return "meridian: " + text
}

// Is supports [errors.Is].
func (e *Error) Is(target error) bool {
	return target == e.reason || (target == ErrOutcomeUnknown && e.isUnknown)
}

// Unwrap returns the error of the context or [ErrClosed], if either ended the call.
func (e *Error) Unwrap() error { return e.ended }

func newError(reason error, format string, arguments ...any) *Error {
	return &Error{
		Message:   fmt.Sprintf(format, arguments...),
		Retryable: reason == ErrNotReached || reason == ErrNoAnswer,
		reason:    reason,
	}
}

func codedError(code, message string) *Error {
	return &Error{Code: code, Message: message, reason: reasons[code]}
}

func fromDetail(detail *pb.ErrorDetail) *Error {
	e := codedError(detail.GetCode(), detail.GetMessage())
	e.Retryable, e.detail = detail.GetRetryable(), detail
	e.isUnknown = detail.GetEffect() != pb.Effect_EFFECT_NOT_APPLIED
	return e
}
