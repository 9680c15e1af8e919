package main

import (
	"fmt"
	"log"
	"strconv"
)

// elementsAtOnce is the number of elements in each command that fills or drains a list.
const elementsAtOnce = 100

// measureLists compares a pop and a push on a long list, a short one, and a short one with a long history.
func measureLists(b *bench, s *sandbox) ([]table, error) {
	node, err := b.startMeridian(s, "one-node")
	if err != nil {
		return nil, err
	}
	address, elements := node.addresses()[0], 10*b.keys
	push := func(key string, count int) []string {
		command := []string{"RPUSH", key}
		for range count {
			command = append(command, "job")
		}
		return command
	}
	log.Printf("lists: writing %d elements twice", elements)
	pop := []string{"LPOP", "used", strconv.Itoa(elementsAtOnce)}
	for _, load := range [][]string{push("long", elementsAtOnce), push("used", elementsAtOnce), pop} {
		if _, err := b.redisLoad(s, address, 1, elements/elementsAtOnce, load...); err != nil {
			return nil, err
		}
	}
	for _, key := range []string{"used", "short"} {
		if _, err := b.redisLoad(s, address, 1, 1, append([]string{"-c", "1"}, push(key, 10)...)...); err != nil {
			return nil, err
		}
	}
	columns := []string{"10 elements", fmt.Sprint(elements, " elements"), fmt.Sprint("10 after ", elements)}
	t := table{Title: "One list, requests/s", Columns: columns}
	for round := range b.rounds {
		log.Printf("lists: round %d", round+1)
		for column, key := range []string{"short", "long", "used"} {
			rate, err := b.redisLoad(s, address, 1, b.requests, "LMOVE", key, key, "LEFT", "RIGHT")
			if err != nil {
				return nil, err
			}
			t.add("LMOVE", column, rate)
		}
	}
	return []table{t}, nil
}
