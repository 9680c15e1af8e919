package acceptance

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"meridian.example/meridian"
)

type testCase struct {
	Name    string
	Policy  meridian.Policy
	SortKey bool `json:"sort_key"`
	Stock   bool
	Steps   []step
	Client  struct {
		Endpoints  []string
		Datacenter string
		Failover   []string
		Discover   *bool
		Session    bool
		TimeoutMs  int `json:"timeout_ms"`
	}
}

type step struct {
	Call                          []any
	Expect                        json.RawMessage
	Error, Fails, Mentions, Level string

	Dev, Moves   []string
	Watch        *string
	Watched      map[string]string
	WhileWriting string `json:"while_writing"`

	Open            string
	WhileCancelling int `json:"while_cancelling"`
	PutKeys         int `json:"put_keys"`
	GetKeysAtOnce   int `json:"get_keys_at_once"`
	LargeValue      int `json:"large_value"`
	WatchKeys       int `json:"watch_keys"`
}

func readCases(t *testing.T, file string) (cases []testCase) {
	decoder := json.NewDecoder(bytes.NewReader(must(os.ReadFile(file))(t)))
	decoder.DisallowUnknownFields()
	check(t, decoder.Decode(&cases))
	return cases
}

func (c *cluster) testConformance(t *testing.T) {
	var cases []testCase
	for _, file := range must(filepath.Glob(conformance + "*.json"))(t) {
		if filepath.Base(file) != "faults.json" {
			cases = append(cases, readCases(t, file)...)
		}
	}
	equal(t, len(cases) > 0, true)
	client := c.client(t, "us-1")
	for _, tc := range cases {
		t.Run(tc.Name, func(t *testing.T) {
			ctx, options := patiently(t), meridian.TableOptions{Policy: tc.Policy, SortKey: tc.SortKey}
			if tc.Stock {
				must(client.CreateTable(ctx, "cases."+tc.Name+"-stock", meridian.TableOptions{Policy: "typed"}))(t)
			}
			// A watch reads one replica, which must have every write.
			r := runner{table: must(client.CreateTable(ctx, "cases."+tc.Name, options))(t).At(meridian.All)}
			for _, s := range tc.Steps {
				r.check(ctx, t, s)
			}
		})
	}
}

func (r *runner) check(ctx context.Context, t *testing.T, s step) {
	got, err := r.run(ctx, s.Call[0].(string), s.Call[1:])
	check(t, ctx.Err())
	if errors.Is(err, meridian.ErrNotFound) {
		got, err = nil, nil
	}
	s.checkError(t, err)
	if s.Expect != nil {
		var want any
		check(t, json.Unmarshal(s.Expect, &want))
		if got = toJSON(got); !reflect.DeepEqual(got, want) {
			t.Fatalf("%q: got %#v, want %s", s.Call, got, s.Expect)
		}
	}
}

func (s step) checkError(t *testing.T, err error) {
	ok := err == nil
	if s.Error != "" || s.Fails != "" {
		var e *meridian.Error
		ok = errors.As(err, &e) && (s.Error == "" || s.Error == e.Code) && strings.Contains(e.Message, s.Mentions) &&
			errors.Is(err, meridian.ErrOutcomeUnknown) == (s.Fails == "unknown")
	}
	if !ok {
		t.Fatalf("%q: got the error %v, want %q", s.Call, err, s.Error+s.Fails)
	}
}
