// Package hyperloglog estimates a count from the stored rows of a HyperLogLog.
package hyperloglog

import (
	"math"
	"slices"
)

const (
	registers = 1 << 14
	rowBytes  = 193
	version   = 1
)

// Estimate is Ertl's estimator, without its correction for full registers, which needs 2^50 items.
// It reports false for an unknown encoding.
func Estimate(rows [][]byte) (uint64, bool) {
	var used, sum float64
	for _, row := range rows {
		if len(row) != rowBytes || row[0] != version {
			return 0, false
		}
		// Three bytes hold four registers.
		for b := range slices.Chunk(row[1:], 3) {
			for packed := int(b[0])<<16 | int(b[1])<<8 | int(b[2]); packed != 0; packed >>= 6 {
				if rank := packed & 63; rank != 0 {
					used++
					sum += math.Ldexp(1, -rank)
				}
			}
		}
	}
	if used == 0 {
		return 0, true
	}
	power := 1 - used/registers
	sigma := power
	for n := range 32 {
		power *= power
		sigma += math.Ldexp(power, n)
	}
	return uint64(math.Round(registers * registers / (2 * math.Ln2 * (registers*sigma + sum)))), true
}
