package e2e

import (
	"bytes"
	"fmt"
	"math"
	"os"
	"time"
)

// pictures names the directory in which `make pictures` wants the pictures of the documentation.
var pictures = os.Getenv("COLLOID_E2E_PICTURES")

const visitInterval = 500 * time.Millisecond

// countedVisit is one request to the tutorial's counter.
type countedVisit struct {
	began time.Time
	wait  time.Duration
	count int
	err   error
}

// incident is something that happens to the site.
type incident struct {
	at   time.Time
	text string
}

// The edges of the chart within the picture, in pixels.
const (
	chartLeft   = 56.0
	chartRight  = 856.0
	chartTop    = 100.0
	chartBottom = 280.0
)

const pictureHead = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 880 320" font-family="Helvetica, Arial, sans-serif" font-size="13">
<style>text{fill:#9aa3b5} .title{fill:#e6e9f0;font-size:18px;font-weight:bold} .incident{fill:#f5b942}</style>
<rect width="880" height="320" rx="8" fill="#11141c"/>
<text x="24" y="34" class="title">How long each visitor waited</text>
`

// drawVisits returns an SVG chart with a bar for each visit, at the time that it began.
func drawVisits(visits []countedVisit, incidents ...incident) []byte {
	const secondsPerRow, secondsPerColumn = 5, 10

	var longest time.Duration
	failed := 0
	for _, v := range visits {
		longest = max(longest, v.wait)
		if v.err != nil {
			failed++
		}
	}

	start := visits[0].began
	width := (visits[len(visits)-1].began.Sub(start) + visitInterval).Seconds()
	height := math.Ceil(longest.Seconds()/secondsPerRow) * secondsPerRow
	x := func(seconds float64) float64 { return chartLeft + (chartRight-chartLeft)*seconds/width }
	y := func(seconds float64) float64 { return chartBottom - (chartBottom-chartTop)*seconds/height }

	svg := bytes.NewBufferString(pictureHead)
	fmt.Fprintf(svg, `<text x="24" y="56">%d requests that each append to a file: %d failed, no answered write was lost, `+
		`and the longest wait was %.1f s.</text>`+"\n", len(visits), failed, longest.Seconds())

	for seconds := 0.0; seconds <= height; seconds += secondsPerRow {
		fmt.Fprintf(svg, `<path d="M%.0f %.1fH%.0f" stroke="#2a3040"/>`, chartLeft, y(seconds), chartRight)
		fmt.Fprintf(svg, `<text x="%.0f" y="%.1f" text-anchor="end">%.0f s</text>`+"\n", chartLeft-8, y(seconds)+4, seconds)
	}
	for seconds := 0.0; seconds < width; seconds += secondsPerColumn {
		fmt.Fprintf(svg, `<text x="%.1f" y="%.0f" text-anchor="middle">%d:%02d</text>`+"\n",
			x(seconds), chartBottom+22, int(seconds)/60, int(seconds)%60)
	}

	barWidth := 0.7 * (x(visitInterval.Seconds()) - chartLeft)
	for _, v := range visits {
		color := "#2dbd8b"
		if v.err != nil {
			color = "#f0506e"
		}

		top := min(y(v.wait.Seconds()), chartBottom-3) // even the shortest bar is visible
		fmt.Fprintf(svg, `<rect x="%.1f" y="%.1f" width="%.1f" height="%.1f" fill="%s"/>`+"\n",
			x(v.began.Sub(start).Seconds()), top, barWidth, chartBottom-top, color)
	}

	for _, i := range incidents {
		at := x(i.at.Sub(start).Seconds())
		fmt.Fprintf(svg, `<path d="M%.1f %.0fV%.0f" stroke="#f5b942" stroke-dasharray="3"/>`, at, chartTop-24, chartBottom)
		fmt.Fprintf(svg, `<text x="%.1f" y="%.0f" class="incident">%s</text>`+"\n", at+6, chartTop-12, i.text)
	}

	svg.WriteString("</svg>\n")
	return svg.Bytes()
}
