package routing

import (
	"regexp"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "meridian.example/meridian/meridianpb"
)

// A listener refuses a request without details, in this form.
var refusal = regexp.MustCompile(`(?s)^(MER-\d{4}) not_applied: (.*)`)

// Detail returns the node's answer in a gRPC error, or nil if no node answered.
func Detail(err error) *pb.ErrorDetail {
	s := status.Convert(err)
	for _, detail := range s.Details() {
		if detail, ok := detail.(*pb.ErrorDetail); ok {
			return detail
		}
	}
	detail := &pb.ErrorDetail{Effect: pb.Effect_EFFECT_NOT_APPLIED, Message: s.Message()}
	switch match := refusal.FindStringSubmatch(s.Message()); {
	case match != nil:
		// Only a full listener may accept the same request later.
		detail.Code, detail.Message, detail.Retryable = match[1], match[2], match[1] == "MER-0005"
	case s.Code() == codes.Unauthenticated:
		detail.Code = "MER-0001"
	case s.Code() == codes.Unimplemented:
		detail.Code, detail.Message = "MER-0004", "unknown gRPC method; the node is too old, or this is not its client port"
	default:
		return nil
	}
	return detail
}

// isFinal reports whether a node answered with an error that is not retryable.
func isFinal(err error) bool {
	detail := Detail(err)
	return detail != nil && !detail.Retryable
}
