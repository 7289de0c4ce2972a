// A time series, drawn by uPlot.

import { html, uPlot, useEffect, useRef, useState } from "./lib.js";
import { count, time } from "./format.js";

const height = 150;

/** columns converts a history to uPlot's form. A null breaks the line where the load is unknown. */
function columns({ points, step_ns }, series) {
  const step = step_ns / 1e9;
  const rows = (points ?? []).flatMap((p, i) => {
    const at = Date.parse(p.time) / 1000;
    const row = [at, ...series.map((s) => p[s.key])];
    const gap = i > 0 && at - Date.parse(points[i - 1].time) / 1000 > 1.5 * step;
    return gap ? [[at - step, ...series.map(() => null)], row] : [row];
  });
  return [0, ...series].map((_, k) => rows.map((row) => row[k]));
}

/** color resolves a variable of style.css, because a canvas cannot. */
function color(element, name) {
  element.style.color = `var(${name})`;
  return getComputedStyle(element).color;
}

function drawMarks(u, marks, stroke) {
  const { ctx, bbox } = u;
  ctx.save();
  ctx.strokeStyle = stroke;
  ctx.lineWidth = 1.5 * devicePixelRatio;
  ctx.setLineDash([4 * devicePixelRatio, 3 * devicePixelRatio]);
  ctx.beginPath();
  for (const at of marks) {
    const x = u.valToPos(at, "x", true);
    if (x < bbox.left || x > bbox.left + bbox.width) continue;
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
  }
  ctx.stroke();
  ctx.restore();
}

// Steps for an axis of bytes, so that its labels are round.
const powersOfTwo = Array.from({ length: 50 }, (_, i) => 2 ** i);

/**
 * Chart plots `series`, each with the `key` of a history point and a `label`. `range` holds the
 * first and last time, and `marks` the times of failovers, in seconds.
 */
export function Chart({ title, history, series, format, binary, range, marks }) {
  const [element, latest] = [useRef(), useRef()];
  const [plot, setPlot] = useState();
  const [pointed, setPointed] = useState(null);
  const data = columns(history, series);
  latest.current = { range, marks };

  useEffect(() => {
    const box = element.current;
    const paint = (name) => () => color(box, name);
    const axis = { stroke: paint("--muted"), grid: { stroke: paint("--line"), width: 1 }, ticks: { show: false }, font: "11px system-ui, sans-serif" };
    const u = new uPlot(
      {
        width: box.clientWidth,
        height,
        legend: { show: false },
        cursor: { y: false, drag: { x: false }, points: { show: false }, sync: { key: "volume" } },
        scales: { x: { range: () => latest.current.range }, y: { range: (_u, _min, max) => [0, max * 1.1 || 1] } },
        axes: [
          { ...axis, grid: { show: false }, size: 24, space: 70, incrs: [60, 120, 300, 600, 900, 1800], values: (_u, ticks) => ticks.map((t) => new Date(t * 1000).toTimeString().slice(0, 5)) },
          { ...axis, size: 72, incrs: binary ? powersOfTwo : undefined, values: (_u, ticks) => ticks.map((y) => format(y)) },
        ],
        series: [{}, ...series.map((_, i) => ({ stroke: paint(`--series-${i}`), width: 1.75, points: { show: (u) => u.data[0].length < 3 } }))],
        hooks: { draw: [(u) => drawMarks(u, latest.current.marks, color(box, "--mark"))], setCursor: [(u) => setPointed(u.cursor.idx)] },
      },
      data,
      box,
    );
    const resizing = new ResizeObserver(() => u.setSize({ width: box.clientWidth, height }));
    resizing.observe(box);
    const scheme = matchMedia("(prefers-color-scheme: dark)");
    scheme.onchange = () => u.redraw();
    setPlot(u);
    return () => {
      resizing.disconnect();
      scheme.onchange = null;
      u.destroy();
    };
  }, []);
  useEffect(() => void plot?.setData(data), [plot, history, range[1], marks.length]);

  const at = pointed ?? data[0].length - 1;
  const peaks = series.map((s, i) => `${s.label} peaked at ${format(Math.max(0, ...data[i + 1]))}`);
  const summary = `${title} since ${time(range[0] * 1000)}: ${peaks.join(", ")}; ${count(marks.filter((t) => t >= range[0]).length, "failover")}`;
  return html`
    <figure class="chart">
      <figcaption>
        <b>${title}</b>
        ${series.map((s, i) => html`<span class="key series-${i}">${s.label} ${data[i + 1][at] == null ? "unknown" : format(data[i + 1][at])}</span>`)}
        ${data[0][at] && html`<small>at ${time(data[0][at] * 1000)}</small>`}
      </figcaption>
      <div ref=${element} role="img" aria-label=${summary} />
    </figure>
  `;
}
