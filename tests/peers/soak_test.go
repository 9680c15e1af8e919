package main

import (
	"encoding/xml"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestWrongAnswersAreFound(t *testing.T) {
	now := time.Unix(1000, 0)
	expiring := func(in time.Duration) write { return write{2, now.Add(in), now.Add(in)} }
	for _, test := range []struct {
		name           string
		acknowledged   write
		unknown        []write
		versions       []uint64
		lost, returned bool
	}{
		{name: "current", acknowledged: write{version: 2}, versions: []uint64{2}},
		{name: "missing", acknowledged: write{version: 2}, lost: true},
		{name: "older", acknowledged: write{version: 2}, versions: []uint64{loaded}, lost: true, returned: true},
		{name: "replaced sibling", acknowledged: write{version: 2}, versions: []uint64{loaded, 2}, returned: true},
		{name: "deleted"},
		{name: "undeleted", versions: []uint64{loaded}, returned: true},
		{name: "unknown put", acknowledged: write{version: 2}, unknown: []write{{version: 3}}, versions: []uint64{3}},
		{name: "missing after an unknown put", acknowledged: write{version: 2}, unknown: []write{{version: 3}}, lost: true},
		{name: "unknown delete", acknowledged: write{version: 2}, unknown: []write{{version: absent}}},
		{name: "expired", acknowledged: expiring(-time.Hour)},
		{name: "expired early", acknowledged: expiring(time.Hour), lost: true},
		{name: "unexpired", acknowledged: expiring(-time.Hour), versions: []uint64{2}, returned: true},
	} {
		var keys ledger
		keys.record("k", test.acknowledged, nil)
		for _, next := range test.unknown {
			keys.record("k", next, errors.New("timeout"))
		}
		if lost, returned := keys.keys["k"].judge(reading{test.versions, now, now}); lost != test.lost || returned != test.returned {
			t.Errorf("%s: lost is %v and returned is %v", test.name, lost, returned)
		}
	}
}

func TestOnlyLastingGrowthFails(t *testing.T) {
	for name, test := range map[string]struct {
		shape func(minute float64) float64
		unmet int
	}{
		"warm-up": {func(minute float64) float64 { return min(minute, 15) }, 0},
		"spikes":  {func(minute float64) float64 { return map[bool]float64{true: minute, false: 1}[int(minute)%5 == 0] }, 0},
		"leak":    {func(minute float64) float64 { return minute }, 4},
	} {
		run := timeline{options: soakOptions{rate: 100, duration: time.Hour, plot: filepath.Join(t.TempDir(), "plot.svg")}}
		for minute := range 60 {
			value := 1000 * test.shape(float64(minute))
			run.samples = append(run.samples, sample{60 * float64(minute), value, value, value, value, 100, 0})
		}
		unmet := 0
		for _, v := range run.judge().Verdicts {
			if !v.IsMet {
				unmet++
			}
		}
		if unmet != test.unmet {
			t.Errorf("%s: %+v", name, run.judge().Verdicts)
		}
		plotted := run.plot()
		svg, err := os.ReadFile(run.options.plot)
		if err := errors.Join(plotted, err, xml.Unmarshal(svg, new(struct{}))); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
