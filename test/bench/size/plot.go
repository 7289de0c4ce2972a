package size

import (
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
)

// The layout of the plot, in pixels.
const (
	plotColumns = 4
	plotTop     = 64
	panelWidth  = 190
	panelHeight = 140
	panelMargin = 34  // beside the first and the last point
	panelAxis   = 108 // from the top of a panel to its zero
	curveHeight = 68
)

// Plot draws each headline over the number of files, as SVG.
func (r *Report) Plot(out io.Writer) error {
	if len(r.sizes) < 2 {
		return errors.New("the plot needs the results of two sizes")
	}

	var svg strings.Builder
	rows := (len(headlines) + plotColumns - 1) / plotColumns
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" `,
		plotColumns*panelWidth, plotTop+rows*panelHeight)
	fmt.Fprintf(&svg, `font-family="sans-serif" font-size="11" fill="#222">
<rect width="100%%" height="100%%" fill="#fff"/>
<text x="12" y="24" font-size="16" font-weight="bold">The costs of a volume, by millions of files</text>
<text x="12" y="44" font-size="13">Each node has %d MiB of memory. A dashed line is the aim: no more than that.</text>
`, memoryBytes>>20)

	for i, line := range headlines {
		fmt.Fprintf(&svg, `<g transform="translate(%d %d)" text-anchor="middle">`+"\n",
			i%plotColumns*panelWidth, plotTop+i/plotColumns*panelHeight)
		r.drawPanel(&svg, line)
		svg.WriteString("</g>\n")
	}

	_, err := io.WriteString(out, svg.String()+"</svg>\n")
	return err
}

// drawPanel draws one headline. The files have a logarithmic axis, and the cost starts at zero.
func (r *Report) drawPanel(svg *strings.Builder, line headline) {
	fmt.Fprintf(svg, `<text x="%d" y="14" font-weight="bold">%s</text>`, panelWidth/2, line.name)
	fmt.Fprintf(svg, `<path d="M12 %dH%d" stroke="#999"/>`+"\n", panelAxis, panelWidth-12)

	var measured []*result
	top := 0.0
	for _, volume := range r.sizes {
		if value := line.figure(volume); value > 0 {
			measured = append(measured, volume)
			top = max(top, value)
		}
	}
	if limit := line.aim * line.figure(r.sizes[0]); limit > 0 {
		top = max(top, limit)
		fmt.Fprintf(svg, `<path d="M12 %.1fH%d" stroke="#e69f00" stroke-dasharray="4 3"/>`+"\n",
			panelAxis-curveHeight*limit/top, panelWidth-12)
	}

	growth := func(volume *result) float64 {
		return math.Log(float64(volume.Shape.Files) / float64(r.sizes[0].Shape.Files))
	}
	var points []string
	for _, volume := range measured {
		value := line.figure(volume)
		x := panelMargin + (panelWidth-2*panelMargin)*growth(volume)/growth(r.largest())
		y := panelAxis - curveHeight*value/top
		points = append(points, fmt.Sprintf("%.1f,%.1f", x, y))

		fmt.Fprintf(svg, `<circle cx="%.1f" cy="%.1f" r="3" fill="#0072b2"/>`, x, y)
		fmt.Fprintf(svg, `<text x="%.1f" y="%.1f">%s</text>`, x, y-7, line.format(value))
		fmt.Fprintf(svg, `<text x="%.1f" y="%d" fill="#666">%g</text>`+"\n",
			x, panelAxis+14, float64(volume.Shape.Files)/1e6)
	}
	fmt.Fprintf(svg, `<polyline points="%s" fill="none" stroke="#0072b2"/>`+"\n", strings.Join(points, " "))
}
