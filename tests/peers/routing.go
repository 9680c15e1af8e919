package main

import (
	"log"
	"strconv"
)

const sixNodes = `name = "six-nodes"
replication = { local = 3 }
[[datacenters]]
name = "local"
nodes = [
  { name = "local-1", rack = "a" }, { name = "local-2", rack = "b" }, { name = "local-3", rack = "c" },
  { name = "local-4", rack = "a" }, { name = "local-5", rack = "b" }, { name = "local-6", rack = "c" },
]
`

// compareRouting measures the SDK's choices of a coordinator where half the nodes hold a key.
func compareRouting(b *bench, s *sandbox) ([]table, error) {
	cluster, err := b.startTopology(s, sixNodes)
	if err != nil {
		return nil, err
	}
	t := table{Title: "Six nodes over gRPC, 50 % reads", Columns: []string{"token", "spread", "first"}}
	for round := range b.rounds {
		log.Printf("routing: round %d", round+1)
		for column, routing := range t.Columns {
			rate, err := b.meridianBench(s, cluster, "--protocol", "grpc", "--routing", routing, "--keys", strconv.Itoa(b.keys))
			if err != nil {
				return nil, err
			}
			t.add("Requests/s", column, rate)
		}
	}
	return []table{t}, nil
}
