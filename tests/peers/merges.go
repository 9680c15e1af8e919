package main

import (
	"encoding/json"
	"fmt"
	"log"
	"net"
	"strings"
)

// measureMergedReads compares repeated reads of two merged siblings with reads of the same value.
func measureMergedReads(b *bench, s *sandbox) ([]table, error) {
	node, err := b.startMeridian(s, "one-node")
	if err != nil {
		return nil, err
	}
	// redis-benchmark can select only a numbered database.
	if err := b.commands(s, node, "table drop redis.db1 --yes", "table create redis.db1 --policy merge:union-json"); err != nil {
		return nil, err
	}
	address := node.Nodes[0].Resp
	host, port, _ := net.SplitHostPort(address)
	t := table{Title: "Repeated GET on one node, µs", Columns: []string{"Merged", "Plain"}}
	for _, kilobytes := range []int{1, 100} {
		log.Printf("merges: values of %d KB", kilobytes)
		keys := []string{fmt.Sprint("merged:", kilobytes), fmt.Sprint("plain:", kilobytes)}
		// The siblings differ in one item, as after two concurrent edits.
		for i, key := range []string{keys[0], keys[0], keys[1]} {
			value, _ := json.Marshal([]any{i, strings.Repeat("x", 1000*kilobytes)})
			if _, err := s.output("redis-cli", "-e", "-h", host, "-p", port, "-n", "1", "MERIDIAN.SET", key, string(value)); err != nil {
				return nil, err
			}
		}
		for range b.rounds {
			for column, key := range keys {
				rate, err := b.redisLoad(s, address, 1, b.requests, "--dbnum", "1", "GET", key)
				if err != nil {
					return nil, err
				}
				t.add(fmt.Sprint(kilobytes, " KB"), column, 1e6/rate)
			}
		}
	}
	return []table{t}, nil
}
