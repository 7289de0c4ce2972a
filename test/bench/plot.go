package bench

import (
	"fmt"
	"io"
	"math"
	"strings"
)

// rivals are the servers of the plot, with colors that are distinct without color vision.
var rivals = []struct{ server, label, color string }{
	{"knfsd", "one knfsd with sync", "#0072b2"},
	{"drbd", "knfsd on DRBD", "#e69f00"},
	{"drbd-fua", "knfsd on DRBD, disks with FUA", "#009e73"},
}

// Plot draws Holdfast's rates as ratios to those of the kernel's servers, as SVG. A bar reaches
// from 1 to the ratio of the medians, and its line spans the ratios of the extreme rounds.
func (r *Report) Plot(out io.Writer) error {
	const (
		width, top, center = 760, 78, 450
		bar, gap, octave   = 11, 9, 100
		least, most        = 0.25, 8
	)
	x := func(ratio float64) float64 { return center + octave*math.Log2(min(max(ratio, least), most*0.8)) }
	var bars strings.Builder
	y := top
	for _, w := range r.rows() {
		for _, server := range []string{"holdfast", "holdfast-delegations"} {
			ours := r.find(server).figure(w.name, Measurement.rate)
			first := y
			for _, rival := range rivals {
				theirs := r.find(rival.server).figure(w.name, Measurement.rate)
				if ours.median == 0 || theirs.median == 0 {
					continue
				}
				ratio, from, to := ours.median/theirs.median, x(ours.least/theirs.most), x(ours.most/theirs.least)
				fmt.Fprintf(&bars, `<rect x="%.1f" y="%d" width="%.1f" height="%d" fill="%s"/><path d="M%.1f %dH%.1f" stroke="#222"/><text x="%.1f" y="%d" font-size="10">%.2f</text>`+"\n",
					min(x(ratio), center), y, math.Abs(x(ratio)-center), bar-1, rival.color, from, y+bar/2, to, max(to, center)+4, y+bar-2, ratio)
				y += bar
			}
			if y > first {
				label := w.name + strings.Replace(strings.TrimPrefix(server, "holdfast"), "-", ", with ", 1)
				fmt.Fprintf(&bars, `<text x="232" y="%d" text-anchor="end">%s</text>`+"\n", (first+y)/2+4, label)
				y += gap
			}
		}
	}
	if y == top {
		return fmt.Errorf("the plot needs the rates of holdfast and of %s or %s", rivals[0].server, rivals[1].server)
	}
	var svg strings.Builder
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="13" fill="#222">
<rect width="100%%" height="100%%" fill="#fff"/>
<text x="12" y="24" font-size="16" font-weight="bold">Holdfast with three copies: its rate, divided by that of</text>
`, width, y+44)
	for i, rival := range rivals {
		fmt.Fprintf(&svg, `<rect x="%d" y="39" width="12" height="12" fill="%s"/><text x="%d" y="50">%s</text>`+"\n", 12+200*i, rival.color, 30+200*i, rival.label)
	}
	for ratio := least; ratio < most; ratio *= 2 {
		color := "#ddd"
		if ratio == 1 {
			color = "#222"
		}
		fmt.Fprintf(&svg, `<path d="M%.0f %dV%d" stroke="%s"/><text x="%.0[1]f" y="%[5]d" text-anchor="middle">%g×</text>`+"\n", x(ratio), top-8, y, color, y+16, ratio)
	}
	fmt.Fprintf(&svg, `<text x="%d" y="%d" text-anchor="end">← Holdfast is slower</text><text x="%d" y="%[2]d">Holdfast is faster →</text>`+"\n", center-12, y+36, center+12)
	_, err := io.WriteString(out, svg.String()+bars.String()+"</svg>\n")
	return err
}
