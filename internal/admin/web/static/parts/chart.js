// A time series, drawn by uPlot.

import { html, uPlot, useEffect, useMemo, useRef, useState } from "../base/lib.js";
import { time, visible } from "../base/format.js";

const height = 170;
const seriesColors = 5;

/** columns converts a history to uPlot's form. A null breaks the line where nothing is known. */
function columns({ points, step_ns }, series) {
  const step = step_ns / 1e9;
  const rows = (points ?? []).flatMap((point, i) => {
    const at = Date.parse(point.time) / 1000;
    const row = [at, ...series.map(({ key, of }) => (of ? of(point) : (point[key] ?? 0)))];
    const afterGap = i > 0 && at - Date.parse(points[i - 1].time) / 1000 > 1.5 * step;
    return afterGap ? [[at - step, ...series.map(() => null)], row] : [row];
  });
  return Array.from({ length: series.length + 1 }, (_, k) => rows.map((row) => row[k]));
}

/** color resolves a variable of style.css, because a canvas cannot. */
function color(element, name) {
  element.style.color = `var(${name})`;
  return getComputedStyle(element).color;
}

/** drawMarks gives each kind of mark its own shape, so that none is told by its color alone. */
function drawMarks(plot, marks, box) {
  const { ctx, bbox } = plot;
  const unit = devicePixelRatio;
  const shapes = {
    change: (x) => ctx.fillRect(x - 2.5 * unit, bbox.top - 6 * unit, 5 * unit, 5 * unit),
    alert(x) {
      ctx.moveTo(x - 5 * unit, bbox.top - 14 * unit);
      ctx.lineTo(x + 5 * unit, bbox.top - 14 * unit);
      ctx.lineTo(x, bbox.top - 6 * unit);
      ctx.fill();
    },
    failover(x) {
      ctx.moveTo(x, bbox.top);
      ctx.lineTo(x, bbox.top + bbox.height);
      ctx.stroke();
    },
  };

  ctx.save();
  ctx.lineWidth = 1.5 * unit;
  ctx.setLineDash([4 * unit, 3 * unit]);
  for (const [kind, draw] of Object.entries(shapes)) {
    ctx.fillStyle = color(box, `--${kind}`);
    ctx.strokeStyle = ctx.fillStyle;
    for (const mark of marks.filter((mark) => mark.kind === kind)) {
      ctx.beginPath();
      draw(plot.valToPos(mark.at, "x", true));
    }
  }
  ctx.restore();
}

// Steps for an axis of bytes, so that its labels are round.
const powersOfTwo = Array.from({ length: 55 }, (_, i) => 2 ** i);
const timeSteps = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, 1440, 2880, 7200, 14400, 43200].map(
  (minutes) => 60 * minutes,
);
const day = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric" });

function tickLabel(seconds) {
  const date = new Date(seconds * 1000);
  const clock = date.toTimeString().slice(0, 5);
  return clock === "00:00" ? day.format(date) : clock;
}

/** lonePoints returns the indexes of the points that no line reaches. */
const lonePoints = (plot, series) =>
  plot.data[series].flatMap((value, i, all) => (value != null && all[i - 1] == null && all[i + 1] == null ? [i] : []));

/** plotOptions returns the options for uPlot. `latest` refers to the current props of the Chart. */
function plotOptions(box, latest, onPoint) {
  const { series, format, binary } = latest.current;
  const paint = (name) => () => color(box, name);
  const axis = { stroke: paint("--muted"), ticks: { show: false }, font: "11px system-ui, sans-serif" };
  const line = (_, i) => ({
    stroke: paint(`--series-${i % seriesColors}`),
    width: 1.6,
    points: { show: false, filter: lonePoints },
  });

  function point(plot) {
    const { idx, left } = plot.cursor;
    const distance = (mark) => Math.abs(plot.valToPos(mark.at, "x") - left);
    const near = left >= 0 && box.matches(":hover") ? latest.current.marks.filter((mark) => distance(mark) < 6) : [];
    onPoint({ index: idx, near });
  }
  function zoom(plot) {
    const { left, width } = plot.select;
    plot.setSelect({ width: 0, height: 0 }, false);
    if (width > 8) latest.current.onZoom(plot.posToVal(left, "x"), plot.posToVal(left + width, "x"));
  }
  return {
    width: box.clientWidth,
    height,
    padding: [16, 16, 0, 0],
    legend: { show: false },
    cursor: {
      y: false,
      drag: { setScale: false },
      points: { show: false },
      sync: { key: "history", filters: { pub: (type) => type === "mousemove" || type === "mouseleave" } },
    },
    scales: { x: { range: () => latest.current.range }, y: { range: (_plot, _min, max) => [0, max * 1.1 || 4] } },
    axes: [
      {
        ...axis,
        grid: { show: false },
        size: 24,
        space: 60,
        incrs: timeSteps,
        values: (_plot, ticks) => ticks.map(tickLabel),
      },
      {
        ...axis,
        grid: { stroke: paint("--line"), width: 1 },
        size: 72,
        incrs: binary ? powersOfTwo : undefined,
        values: (_plot, ticks) => ticks.map((y) => format(y)),
      },
    ],
    series: [{}, ...series.map(line)],
    hooks: { draw: [(plot) => drawMarks(plot, latest.current.marks, box)], setCursor: [point], setSelect: [zoom] },
  };
}

/**
 * Chart plots `series`, each with a `label` and either the `key` of a history point or a function
 * `of` it. `range` holds the first and the last time, in seconds. A mark has a time `at`, a `kind`
 * and a `text`. `onZoom` gets the range that the user has dragged over.
 */
export function Chart(props) {
  const { title, history, series, format, range, marks } = props;
  const element = useRef();
  const latest = useRef();
  const [plot, setPlot] = useState();
  const [{ index, near }, setPointed] = useState({ near: [] });
  const data = useMemo(() => columns(history, series), [history]);
  latest.current = props;

  useEffect(() => {
    const box = element.current;
    const created = new uPlot(plotOptions(box, latest, setPointed), data, box);
    const resizing = new ResizeObserver(() => created.setSize({ width: box.clientWidth, height }));
    resizing.observe(box);
    const scheme = matchMedia("(prefers-color-scheme: dark)");
    scheme.onchange = () => created.redraw();
    setPlot(created);
    return () => {
      resizing.disconnect();
      scheme.onchange = null;
      created.destroy();
    };
  }, []);
  useEffect(() => void plot?.setData(data), [plot, data, ...range, marks.length]);

  const [times, ...values] = data;
  const at = index ?? times.length - 1;
  const peaks = series.map(({ label }, i) => `${label} peaked at ${format(Math.max(0, ...values[i]))}`);
  const summary = `${title} from ${time(times[0] * 1000)} to ${time(times.at(-1) * 1000)}: ${peaks.join(", ")}`;
  const reading = (value) => (value == null ? "–" : format(value));
  const key = ({ label }, i) =>
    html`<span class="key series-${i % seriesColors}">${label} ${reading(values[i][at])}</span>`;
  const tips = near.slice(0, 4).map((mark) => html`<li>${time(mark.at * 1000)} ${visible(mark.text)}</li>`);
  return html`
    <figure class="chart">
      <figcaption>
        <span class="heading"><b>${title}</b><small>at ${time(times[at] * 1000)}</small></span>
        ${series.map(key)}
      </figcaption>
      <div ref=${element} role="img" aria-label=${summary} />
      ${tips.length > 0 && html`<ul class="tip">${tips}</ul>`}
    </figure>
  `;
}
