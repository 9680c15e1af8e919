package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand"
	"os"
	"slices"

	"github.com/anishathalye/porcupine"
)

// call is a `call` record; see docs/formats/history.md.
type call struct {
	Began    int64     `json:"began_us"`
	Ended    int64     `json:"ended_us"`
	Node     string    `json:"node"`
	Level    string    `json:"level"`
	Table    string    `json:"table"`
	Object   int       `json:"object"`
	Final    bool      `json:"final"`
	Commands []command `json:"commands"`
	Result   result    `json:"result"`
}

type command struct {
	Key  int             `json:"key"`
	Data string          `json:"data"`
	Op   json.RawMessage `json:"op"`
}

type result struct {
	Ok         []json.RawMessage `json:"ok,omitempty"`
	NotApplied string            `json:"not_applied,omitempty"`
	Unknown    string            `json:"unknown,omitempty"`
}

// absent is the state of a key without a value.
const absent = int64(0)

// apply is the specification. It returns the next state and the reply; nil for an unknown operation.
func apply(state int64, op json.RawMessage) (int64, json.RawMessage) {
	switch string(op) {
	case `"read"`:
		if state == absent {
			return state, encode(object{"elements": []any{}})
		}
		return state, encode(object{"elements": [][]int64{{0, state}}})
	case `"delete"`:
		return absent, encode(object{"existed": state != absent})
	}
	var write struct {
		Assign   *[2]int64 `json:"assign"`
		IfAbsent *int64    `json:"assign-if-absent"`
		Swap     *[2]int64 `json:"compare-and-set"`
	}
	switch err := json.Unmarshal(op, &write); {
	case err != nil:
		return state, nil
	case write.Assign != nil:
		return write.Assign[1], encode("done")
	case write.IfAbsent != nil && state == absent:
		return *write.IfAbsent, encode(object{"existed": false})
	case write.IfAbsent != nil:
		return state, encode(object{"existed": true})
	case write.Swap != nil && state == write.Swap[0]:
		return write.Swap[1], encode(object{"applied": true})
	case write.Swap != nil:
		return state, encode(object{"applied": false})
	}
	return state, nil
}

func isLinearizable(key []call) bool {
	model := porcupine.Model{
		Init: func() any { return absent },
		Step: func(state, input, output any) (bool, any) {
			next, reply := apply(state.(int64), input.(json.RawMessage))
			got := output.([]json.RawMessage)
			return got == nil || string(got[0]) == `"done"` || string(got[0]) == string(reply), next
		},
	}
	var operations []porcupine.Operation
	for _, call := range key {
		op, ended := call.Commands[0].Op, call.Ended
		if call.Result.NotApplied != "" || call.Result.Ok == nil && string(op) == `"read"` {
			continue
		}
		if call.Result.Ok == nil {
			ended = math.MaxInt64
		}
		operations = append(operations, porcupine.Operation{Input: op, Call: call.Began, Output: call.Result.Ok, Return: ended})
	}
	return porcupine.CheckOperations(model, operations)
}

// serialKeys returns the calls of each object that is only used as a register at one serial level.
func serialKeys(path string) ([][]call, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	var keys [][]call
	indexes, decoder := map[string]int{}, json.NewDecoder(file)
	for {
		var line struct{ Call *call }
		if err := decoder.Decode(&line); errors.Is(err, io.EOF) {
			return slices.DeleteFunc(keys, func(key []call) bool { return !isRegister(key) }), nil
		} else if err != nil {
			return nil, err
		}
		if line.Call == nil {
			continue
		}
		name := fmt.Sprint(line.Call.Object, " ", line.Call.Table)
		if _, known := indexes[name]; !known {
			indexes[name], keys = len(keys), append(keys, nil)
		}
		keys[indexes[name]] = append(keys[indexes[name]], *line.Call)
	}
}

func isRegister(key []call) bool {
	level, swaps := key[0].Level, false
	for _, call := range key {
		_, reply := apply(absent, call.Commands[0].Op)
		if reply == nil || len(call.Commands) != 1 || call.Level != level && !call.Final {
			return false
		}
		swaps = swaps || string(reply) == `{"applied":false}` && call.Result.Ok != nil
	}
	// Only the compare-and-set workload keeps a LOCAL_SERIAL key in one datacenter.
	return swaps && (level == "SERIAL" || level == "LOCAL_SERIAL")
}

// generate returns overlapping calls on a correct register. Some fail or have an unknown outcome.
func generate(random *rand.Rand) []call {
	var key []call
	state := absent
	for nth := range int64(30) {
		value, expected := (nth+1)<<40, max(state, 1<<40)
		if random.Intn(3) == 0 {
			expected = (random.Int63n(nth+1) + 1) << 40
		}
		swap := object{"compare-and-set": []int64{expected, value}}
		ops := []any{object{"assign": []int64{0, value}}, object{"assign-if-absent": value}, swap, swap, "read", "read", "delete"}
		op, at := encode(ops[min(nth, 1)*random.Int63n(int64(len(ops)))]), 100+10*nth
		next, reply := apply(state, op)
		began, ended := at-random.Int63n(25), at+random.Int63n(25)
		var outcome result
		switch random.Intn(20) {
		case 0:
			outcome.NotApplied = "unavailable"
		case 1:
			outcome.Unknown = "timeout"
		case 2:
			// It takes effect after the client has given up.
			outcome.Unknown, state, began, ended = "timeout", next, at-60, at-50
		default:
			outcome.Ok, state = []json.RawMessage{reply}, next
		}
		key = append(key, call{Began: began, Ended: ended, Level: "SERIAL", Commands: []command{{Data: "string", Op: op}}, Result: outcome})
	}
	return key
}

// corrupt returns a copy in which one call has the reply for another state. It may still be linearizable.
func corrupt(key []call, random *rand.Rand) []call {
	key = slices.Clone(key)
	for range 100 {
		call := &key[random.Intn(len(key))]
		_, reply := apply(random.Int63n(int64(len(key)))<<40, call.Commands[0].Op)
		if call.Result.Ok != nil && string(call.Result.Ok[0]) != string(reply) {
			call.Result.Ok = []json.RawMessage{reply}
			break
		}
	}
	return key
}
