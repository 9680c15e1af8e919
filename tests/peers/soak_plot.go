package main

import (
	"bytes"
	"fmt"
	"html"
	"math"
	"os"
	"time"
)

// The layout of the plot, in pixels.
const (
	plotLeft    = 80
	plotWidth   = 800
	plotTop     = 80
	panelHeight = 120
	panelStep   = 175
)

// plot draws one panel for each series, with a dashed line at each crash.
func (t *timeline) plot() error {
	panels := append(t.series(), series{name: "Successful requests/s", of: successRate})
	var svg bytes.Buffer
	width, height := plotLeft+plotWidth+40, plotTop+len(panels)*panelStep-20
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="12">`+"\n", width, height)
	fmt.Fprintln(&svg, `<rect width="100%" height="100%" fill="white"/>`)
	o := t.options
	title := fmt.Sprintf("%d keys (%s) on three replicas, %d MiB a node, %v for an uncached read. Dashed lines are crashes.", o.keys, o.policy, o.memoryMiB, o.readLatency)
	fmt.Fprintf(&svg, `<text x="%d" y="30" font-size="14">%s</text>`+"\n", plotLeft, html.EscapeString(title))
	for i, panel := range panels {
		fmt.Fprintf(&svg, `<g transform="translate(%d %d)">`+"\n", plotLeft, plotTop+i*panelStep)
		t.drawPanel(&svg, panel)
		fmt.Fprintln(&svg, "</g>")
	}
	fmt.Fprintln(&svg, "</svg>")
	return os.WriteFile(o.plot, svg.Bytes(), 0o644)
}

func (t *timeline) drawPanel(svg *bytes.Buffer, panel series) {
	highest := 1.0
	for _, point := range t.samples {
		highest = max(highest, panel.of(point))
	}
	magnitude := math.Pow(10, math.Floor(math.Log10(highest)))
	top := math.Ceil(highest/magnitude) * magnitude
	x := func(seconds float64) float64 { return plotWidth * min(seconds/t.options.duration.Seconds(), 1) }
	y := func(value float64) float64 { return panelHeight * (1 - value/top) }

	fmt.Fprintf(svg, `<text y="-10" font-weight="bold">%s</text>`+"\n", panel.name)
	for _, value := range []float64{0, top / 2, top} {
		fmt.Fprintf(svg, `<path d="M0 %.1fH%d" stroke="#ddd"/><text x="-8" y="%.1f" text-anchor="end">%.8g</text>`+"\n", y(value), plotWidth, y(value)+4, value)
	}
	for sixth := range time.Duration(7) {
		at := (t.options.duration * sixth / 6).Round(time.Second)
		fmt.Fprintf(svg, `<text x="%.1f" y="%d" text-anchor="middle">%v</text>`+"\n", x(at.Seconds()), panelHeight+16, at)
	}
	for _, crash := range t.crashes {
		fmt.Fprintf(svg, `<path d="M%.1f 0V%d" stroke="#c44" stroke-dasharray="3"/>`+"\n", x(crash.Seconds()), panelHeight)
	}
	fmt.Fprint(svg, `<polyline fill="none" stroke="#26a" stroke-width="1.5" points="`)
	for _, point := range t.samples {
		fmt.Fprintf(svg, "%.1f,%.1f ", x(point.Seconds), y(panel.of(point)))
	}
	fmt.Fprintln(svg, `"/>`)
}
