package main

import (
	_ "embed"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// requestsPerJob scales -requests down to a number of BullMQ jobs.
const requestsPerJob = 16

//go:embed jobs.mjs
var jobsScript []byte

// compareStreams appends to one stream, and then reads every entry through a consumer group.
func compareStreams(b *bench, s *sandbox) ([]table, error) {
	addresses, err := b.startNodeAndPeers(s, startKvrocks, startRedis)
	if err != nil {
		return nil, err
	}
	servers := connectRESP(addresses, "")
	t := table{Title: "One stream, requests/s", Columns: []string{"Meridian", "Kvrocks", "Redis"}}
	for round := range b.rounds {
		log.Printf("streams: round %d", round+1)
		for _, depth := range []int{1, 16} {
			key := fmt.Sprintf("stream:%d:%d", round, depth)
			for column, address := range addresses {
				if err := servers[column].XGroupCreateMkStream(s.ctx, key, "group", "0").Err(); err != nil {
					return nil, err
				}
				for _, load := range [][]string{
					{"XADD", key, "*", "field", strings.Repeat("x", valueBytes)},
					{"XREADGROUP", "GROUP", "group", "consumer", "COUNT", "1", "STREAMS", key, ">"},
				} {
					rate, err := b.redisLoad(s, address, depth, b.requests, load...)
					if err != nil {
						return nil, err
					}
					t.add(fmt.Sprintf("%s -P %d", load[0], depth), column, rate)
				}
			}
		}
	}
	return []table{t}, nil
}

// compareJobs runs BullMQ on one node and on Redis.
func compareJobs(b *bench, s *sandbox) ([]table, error) {
	if _, err := s.output("npm", "install", "--no-audit", "--prefer-offline", "--prefix", s.dir, "ioredis@6.2.0", "bullmq@6.9.14"); err != nil {
		return nil, err
	}
	script := filepath.Join(s.dir, "jobs.mjs")
	if err := os.WriteFile(script, jobsScript, 0o600); err != nil {
		return nil, err
	}
	addresses, err := b.startNodeAndPeers(s, startRedis)
	if err != nil {
		return nil, err
	}
	jobs := strconv.Itoa(max(b.requests/requestsPerJob, 1))
	t := table{Title: "BullMQ with " + jobs + " jobs, jobs/s", Columns: []string{"Meridian", "Redis"}}
	for round := range b.rounds {
		log.Printf("jobs: round %d", round+1)
		for _, queue := range []string{"{tagged}", "untagged"} {
			for column, address := range addresses {
				text, err := s.output("node", script, address, fmt.Sprint(queue, round), jobs)
				if err != nil {
					return nil, err
				}
				rate, err := strconv.ParseFloat(string(text), 64)
				if err != nil {
					return nil, err
				}
				t.add(queue, column, rate)
			}
		}
	}
	return []table{t}, nil
}
