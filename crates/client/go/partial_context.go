package meridian

import "strconv"

// A PartialContext reports a write that was applied although its context covered only part of a
// final fold. Readers still get data that it was to remove, so read the key and write it again.
type PartialContext struct {
	Table string
	Key   string // The first affected key, or the partition key of an item, cut to 400 bytes.
	Keys  int    // The number of affected keys and items in the request.
}

const partialContextHeader = "meridian-partial-context"

func parsePartialContext(header string) PartialContext {
	parts := headerParts(header)
	keys, _ := strconv.Atoi(parts["keys"])
	return PartialContext{Table: parts["table"], Key: parts["key"], Keys: max(keys, 1)}
}
