package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"text/tabwriter"
)

// A table compares one subject with baselines, figure by figure.
type table struct {
	Title string `json:"title"`
	// Columns names the subject and then its baselines.
	Columns []string `json:"columns"`
	Rows    []*row   `json:"rows"`
	// Verdicts holds the requirements that the figures must meet, if there are any.
	Verdicts []verdict `json:"verdicts,omitempty"`
	// Timeline holds the measurements of a suite that runs over time.
	Timeline []sample `json:"timeline,omitempty"`
}

type verdict struct {
	Requirement string `json:"requirement"`
	IsMet       bool   `json:"met"`
	Detail      string `json:"detail"`
}

// unmet returns an error that names the requirements that are not met, or nil.
func unmet(tables []table) error {
	var errs []error
	for _, t := range tables {
		for _, v := range t.Verdicts {
			if !v.IsMet {
				errs = append(errs, fmt.Errorf("not met: %s", v.Requirement))
			}
		}
	}
	return errors.Join(errs...)
}

type row struct {
	Figure string `json:"figure"`
	// Rounds holds the samples of each column.
	Rounds  [][]float64 `json:"rounds"`
	Medians []float64   `json:"medians"`
	// Ratios holds the subject's median divided by that of each baseline.
	Ratios []float64 `json:"ratios"`
}

// add records one round's sample of a figure.
func (t *table) add(figure string, column int, sample float64) {
	at := slices.IndexFunc(t.Rows, func(r *row) bool { return r.Figure == figure })
	if at < 0 {
		at = len(t.Rows)
		n := len(t.Columns)
		t.Rows = append(t.Rows, &row{figure, make([][]float64, n), make([]float64, n), make([]float64, n-1)})
	}
	r := t.Rows[at]
	r.Rounds[column] = append(r.Rounds[column], sample)
	r.Medians[column] = median(r.Rounds[column])
	for i, baseline := range r.Medians[1:] {
		if baseline > 0 {
			r.Ratios[i] = r.Medians[0] / baseline
		}
	}
}

func median(samples []float64) float64 {
	sorted := slices.Clone(samples)
	slices.Sort(sorted)
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

func printTables(tables []table) {
	for _, t := range tables {
		fmt.Printf("\n%s\n", t.Title)
		w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
		fmt.Fprint(w, "\t")
		for _, name := range t.Columns {
			fmt.Fprintf(w, "%s\t", name)
		}
		for _, name := range t.Columns[1:] {
			fmt.Fprintf(w, "Ratio to %s\t", name)
		}
		for _, r := range t.Rows {
			fmt.Fprintf(w, "\n%s\t", r.Figure)
			for _, value := range r.Medians {
				fmt.Fprintf(w, "%.1f\t", value)
			}
			for _, ratio := range r.Ratios {
				fmt.Fprintf(w, "%.2f\t", ratio)
			}
		}
		fmt.Fprintln(w)
		w.Flush()
		for _, v := range t.Verdicts {
			fmt.Printf("%-4s  %s: %s\n", map[bool]string{true: "ok", false: "FAIL"}[v.IsMet], v.Requirement, v.Detail)
		}
	}
}

func printJSON(tables []table) error {
	encoder := json.NewEncoder(os.Stdout)
	encoder.SetIndent("", "  ")
	return encoder.Encode(tables)
}
