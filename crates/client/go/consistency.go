package meridian

import (
	"strings"

	pb "meridian.example/meridian/meridianpb"
)

// Consistency says how many replicas a request waits for.
type Consistency int32

// The levels of docs/consistency.md.
const (
	Any         = Consistency(pb.Consistency_CONSISTENCY_ANY)
	One         = Consistency(pb.Consistency_CONSISTENCY_ONE)
	LocalOne    = Consistency(pb.Consistency_CONSISTENCY_LOCAL_ONE)
	Two         = Consistency(pb.Consistency_CONSISTENCY_TWO)
	Three       = Consistency(pb.Consistency_CONSISTENCY_THREE)
	Quorum      = Consistency(pb.Consistency_CONSISTENCY_QUORUM)
	LocalQuorum = Consistency(pb.Consistency_CONSISTENCY_LOCAL_QUORUM)
	EachQuorum  = Consistency(pb.Consistency_CONSISTENCY_EACH_QUORUM)
	All         = Consistency(pb.Consistency_CONSISTENCY_ALL)
	Serial      = Consistency(pb.Consistency_CONSISTENCY_SERIAL)
	LocalSerial = Consistency(pb.Consistency_CONSISTENCY_LOCAL_SERIAL)
)

// String returns a name such as LOCAL_QUORUM.
func (c Consistency) String() string {
	return strings.TrimPrefix(pb.Consistency(c).String(), "CONSISTENCY_")
}
