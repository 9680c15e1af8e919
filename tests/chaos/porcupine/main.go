// Command porcupine compares the linearizability verdicts of `meridian chaos check` with Porcupine's.
//
// Usage: go run . MERIDIAN [HISTORY...]
//
// It takes the serial keys of the given histories, or generates keys if there are none, and adds a
// copy of each with one wrong reply. Both checkers must agree on every key.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
)

const generatedKeys = 500

type object = map[string]any

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 {
		log.Fatal("usage: go run . MERIDIAN [HISTORY...]")
	}
	if err := run(os.Args[1], os.Args[2:]); err != nil {
		log.Fatal(err)
	}
}

func run(meridian string, paths []string) error {
	random := rand.New(rand.NewSource(1))
	var keys [][]call
	for _, path := range paths {
		recorded, err := serialKeys(path)
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		keys = append(keys, recorded...)
	}
	for len(paths) == 0 && len(keys) < generatedKeys {
		keys = append(keys, generate(random))
	}
	originals := len(keys)
	for _, key := range keys[:originals] {
		keys = append(keys, corrupt(key, random))
	}
	failed, err := failedInMeridian(meridian, keys)
	if err != nil {
		return err
	}
	bad, badOriginals := 0, 0
	for index, key := range keys {
		good := isLinearizable(key)
		if good == failed[strconv.Itoa(index)] {
			return fmt.Errorf("the checkers disagree (Porcupine: linearizable = %t):\n%s", good, history([][]call{key}))
		}
		if !good && index < originals {
			badOriginals++
		}
		if !good {
			bad++
		}
	}
	if bad == 0 {
		return errors.New("the histories have too few serial calls to compare the checkers")
	}
	fmt.Printf("Porcupine and Meridian agree: %d keys are linearizable and %d are not\n", len(keys)-bad, bad)
	if badOriginals > 0 {
		return fmt.Errorf("both checkers reject %d of the %d unmodified keys", badOriginals, originals)
	}
	return nil
}

// history returns a history file with one table per key, so that each key gets its own verdict.
func history(keys [][]call) []byte {
	tables := object{}
	var lines []object
	for index, key := range keys {
		table := strconv.Itoa(index)
		tables[table] = object{"policy": "lww", "replicas": object{"dc": 1}, "skew_us": 0}
		for _, call := range key {
			call.Table, call.Node = table, "node"
			lines = append(lines, object{"call": call})
		}
	}
	header := object{
		"version": 1, "scenario": "porcupine", "invariants": []string{"registers"},
		"dcs": object{"dc": []string{"node"}}, "tables": tables,
	}
	var file bytes.Buffer
	for _, line := range slices.Concat([]object{{"history": header}}, lines, []object{{"end": object{"healed_us": 0}}}) {
		file.Write(append(encode(line), '\n'))
	}
	return file.Bytes()
}

// failedInMeridian returns the tables whose history `meridian chaos check` rejects.
func failedInMeridian(meridian string, keys [][]call) (map[string]bool, error) {
	folder, err := os.MkdirTemp("", "porcupine")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(folder)
	path := filepath.Join(folder, "history.jsonl")
	if err := os.WriteFile(path, history(keys), 0o600); err != nil {
		return nil, err
	}
	var stderr bytes.Buffer
	command := exec.Command(meridian, "chaos", "check", "--json", path)
	command.Stderr = &stderr
	// The exit code is 1, because some keys are not linearizable.
	output, exit := command.Output()
	var results struct {
		Checks []struct{ Name, Table, Verdict string }
	}
	if json.Unmarshal(output, &results) != nil {
		return nil, fmt.Errorf("%s printed no results (%v): %s", meridian, exit, &stderr)
	}
	failed := map[string]bool{}
	for _, check := range results.Checks {
		if check.Name == "registers" && check.Verdict == "fail" {
			failed[check.Table] = true
		}
	}
	return failed, nil
}

func encode(value any) json.RawMessage {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return text
}
