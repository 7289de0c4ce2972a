package bench

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
)

// rival is a server with which the plot compares Holdfast.
type rival struct{ server, label, color string }

// rivals have colors that are distinct without color vision.
var rivals = []rival{
	{"knfsd", "one Linux NFS server", "#0072b2"},
	{"drbd", "the same on DRBD", "#e69f00"},
	{"drbd-fua", "on DRBD, disks with FUA", "#009e73"},
}

// plainNames describes the workloads to a reader who does not know the benchmark.
var plainNames = map[string]string{
	"untar":       "extracting small files",
	"maildir":     "delivering mail",
	"sync-16":     "small writes from 16 clients",
	"large-write": "writing a large file",
	"large-read":  "reading a large file",
	"read-tree":   "reading small files",
	"web-root":    "rereading small files",
}

// The layout of the plot, in pixels.
const (
	plotWidth  = 760
	plotTop    = 70  // of the first bar
	plotCenter = 470 // where the ratio is 1
	plotOctave = 110 // from a ratio to its double
	barHeight  = 14
	rowGap     = 8
)

// The range of the plot's axis.
const leastRatio, mostRatio = 0.25, 5

// plotX returns the position of a ratio on the logarithmic axis. Extreme ratios are cut off.
func plotX(ratio float64) float64 {
	ratio = max(ratio, leastRatio)
	ratio = min(ratio, mostRatio*0.8)
	return plotCenter + plotOctave*math.Log2(ratio)
}

// Plot draws Holdfast's rates as ratios to those of the kernel's servers, as SVG. A bar reaches
// from 1 to the ratio of the medians, and its line spans the ratios of the extreme rounds.
func (r *Report) Plot(out io.Writer) error {
	var bars strings.Builder
	var drawn []rival
	bottom := plotTop
	for _, row := range r.rows() {
		for _, server := range []string{"holdfast", "holdfast-delegations"} {
			ours := r.find(server).figure(row.name, Measurement.rate)
			top := bottom
			for _, rival := range rivals {
				theirs := r.find(rival.server).figure(row.name, Measurement.rate)
				if ours.median == 0 || theirs.median == 0 {
					continue
				}
				drawBar(&bars, bottom, rival.color, ours, theirs)
				bottom += barHeight
				if !slices.Contains(drawn, rival) {
					drawn = append(drawn, rival)
				}
			}

			if bottom > top {
				label := cmp.Or(plainNames[row.name], row.name)
				label += strings.Replace(strings.TrimPrefix(server, "holdfast"), "-", ", with ", 1)
				fmt.Fprintf(&bars, `<text x="232" y="%d" text-anchor="end">%s</text>`+"\n", (top+bottom)/2+4, label)
				bottom += rowGap
			}
		}
	}
	if bottom == plotTop {
		return fmt.Errorf("the plot needs the rates of holdfast and of %s or %s", rivals[0].server, rivals[1].server)
	}

	_, err := io.WriteString(out, plotFrame(bottom, drawn)+bars.String()+"</svg>\n")
	return err
}

// drawBar draws the ratio of two rates as a bar, with the line of its range and its value.
func drawBar(svg *strings.Builder, top int, color string, ours, theirs summary) {
	ratio := ours.median / theirs.median
	end := plotX(ratio)
	fmt.Fprintf(svg, `<rect x="%.1f" y="%d" width="%.1f" height="%d" fill="%s"/>`,
		min(end, plotCenter), top, math.Abs(end-plotCenter), barHeight-1, color)

	from := plotX(ours.least / theirs.most)
	to := plotX(ours.most / theirs.least)
	fmt.Fprintf(svg, `<path d="M%.1f %dH%.1f" stroke="#222"/>`, from, top+barHeight/2, to)
	fmt.Fprintf(svg, `<text x="%.1f" y="%d" font-size="12">%.2f×</text>`+"\n",
		max(to, plotCenter)+4, top+barHeight-2, ratio)
}

// plotFrame returns the start of an SVG whose bars end at bottom: the title, the legend and the
// axis.
func plotFrame(bottom int, legend []rival) string {
	var svg strings.Builder
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" `, plotWidth, bottom+44)
	svg.WriteString(`font-family="sans-serif" font-size="13" fill="#222">
<rect width="100%" height="100%" fill="#fff"/>
<text x="12" y="24" font-size="16" font-weight="bold">The speed of Holdfast with three copies, compared with</text>
`)

	for i, rival := range legend {
		fmt.Fprintf(&svg, `<rect x="%d" y="39" width="12" height="12" fill="%s"/>`, 12+200*i, rival.color)
		fmt.Fprintf(&svg, `<text x="%d" y="50">%s</text>`+"\n", 30+200*i, rival.label)
	}

	for ratio := leastRatio; ratio < mostRatio; ratio *= 2 {
		color := "#ddd"
		if ratio == 1 {
			color = "#222"
		}
		x := plotX(ratio)
		fmt.Fprintf(&svg, `<path d="M%.0f %dV%d" stroke="%s"/>`, x, plotTop-8, bottom, color)
		fmt.Fprintf(&svg, `<text x="%.0f" y="%d" text-anchor="middle">%g×</text>`+"\n", x, bottom+16, ratio)
	}

	fmt.Fprintf(&svg, `<text x="%d" y="%d" text-anchor="end">← Holdfast is slower</text>`, plotCenter-12, bottom+36)
	fmt.Fprintf(&svg, `<text x="%d" y="%d">Holdfast is faster →</text>`+"\n", plotCenter+12, bottom+36)
	return svg.String()
}
