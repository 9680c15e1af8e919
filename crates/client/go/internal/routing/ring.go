package routing

import (
	"crypto/md5"
	"encoding/binary"
	"math/bits"
	"strings"

	"github.com/twmb/murmur3"

	pb "meridian.example/meridian/meridianpb"
)

// partitioners return the top 64 bits of a key's token.
var partitioners = map[string]func(key string) uint64{
	"slot-murmur3": func(key string) uint64 { return slot(key)<<50 | murmur3.StringSum64(key)>>14 },
	"murmur3":      murmur3.StringSum64,
	"md5": func(key string) uint64 {
		sum := md5.Sum([]byte(key))
		return binary.BigEndian.Uint64(sum[:])
	},
}

// slot is the Redis Cluster slot: the CRC-16/XMODEM of the key or its hash tag.
func slot(key string) uint64 {
	_, rest, _ := strings.Cut(key, "{")
	if tag, _, closed := strings.Cut(rest, "}"); closed && tag != "" {
		key = tag
	}
	var crc uint16
	for _, b := range []byte(key) {
		crc ^= uint16(b) << 8
		for range 8 {
			crc = crc<<1 ^ crc>>15*0x1021
		}
	}
	return uint64(crc % 16384)
}

// replicas names a key's replicas in a datacenter, the leading one first.
func replicas(routes *pb.GetRoutesResponse, key, datacenter string) []string {
	token := partitioners[routes.GetPartitioner()]
	var names []string
	for _, ring := range routes.GetRings() {
		width, entries := uint64(ring.Width), uint64(len(ring.Replicas))
		if token == nil || ring.Datacenter != datacenter || width == 0 || width > entries {
			continue
		}
		vnode, _ := bits.Mul64(token(key), entries/width)
		for _, number := range ring.Replicas[vnode*width:][:width] {
			if number > 0 && number <= uint32(len(ring.Nodes)) {
				names = append(names, ring.Nodes[number-1])
			}
		}
	}
	return names
}
