package meridian

import (
	"net/url"
	"strconv"
	"strings"
)

// A MergeFault reports that a table's merge function failed, so that a read returned the table's
// fallback: the siblings, or the last written one.
type MergeFault struct {
	Function string
	Reason   string
	Key      string // The first affected key, cut to 400 bytes.
	Keys     int    // The number of affected keys in the response.
}

const mergeFaultHeader = "meridian-merge-fault"

// headerParts decodes a report. A malformed part stays empty, because the rest must be reported anyway.
func headerParts(header string) map[string]string {
	parts := map[string]string{}
	for part := range strings.SplitSeq(header, "; ") {
		name, value, _ := strings.Cut(part, "=")
		parts[name], _ = url.PathUnescape(value)
	}
	return parts
}

func parseMergeFault(header string) *MergeFault {
	parts := headerParts(header)
	keys, _ := strconv.Atoi(parts["keys"])
	return &MergeFault{Function: parts["function"], Reason: parts["reason"], Key: parts["key"], Keys: max(keys, 1)}
}
