// The charts of a volume and of a node.

import { html } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { bytes, duration, number, percent, rate } from "../base/format.js";
import { href } from "../base/route.js";
import { Chart } from "../parts/chart.js";
import { Empty, Polled, Section, forecastText, useEvents } from "../parts/parts.js";
import { PeriodPicker, useChartPeriod, usePeriod, zoom } from "../parts/period.js";
import { EventList, eventText } from "./events.js";
import { useFailovers } from "./failovers.js";

/** measured is a series whose zero means that there was nothing to measure. */
const measured = (label, key) => ({ label, of: (point) => point[key] || null });

const volumeCharts = () => [
  { title: "Operations", format: (n) => `${number(n)}/s`, series: [{ label: "all", key: "ops" }] },
  {
    title: "Throughput",
    format: rate,
    binary: true,
    series: [
      { label: "read", key: "read_bytes" },
      { label: "written", key: "written_bytes" },
    ],
  },
  {
    title: "Latency",
    format: duration,
    series: [measured("median", "p50_ns"), measured("p95", "p95_ns"), measured("p99", "p99_ns")],
  },
  {
    title: "Space",
    format: bytes,
    binary: true,
    series: [measured("stored", "used_bytes"), { label: "in snapshots", key: "snapshot_bytes" }],
  },
];

function diskSeries({ points }) {
  const labelOf = ({ name = "data directory", fast }) => (fast ? `${name}, fast part` : name);
  const names = new Set(points.flatMap((point) => point.disks ?? []).map(labelOf));
  function fullness(point, name) {
    const disk = point.disks?.find((disk) => labelOf(disk) === name);
    return disk?.total_bytes ? (100 * (disk.used_bytes ?? 0)) / disk.total_bytes : null;
  }
  return [...names].map((name) => ({ label: name, of: (point) => fullness(point, name) }));
}

const nodeCharts = (history) => [
  {
    title: "CPU",
    format: percent,
    series: [
      { label: "used", key: "cpu_percent" },
      { label: "stalled", key: "cpu_stalled_percent" },
    ],
  },
  {
    title: "Memory",
    format: bytes,
    binary: true,
    series: [measured("used", "memory_bytes"), measured("limit", "memory_limit_bytes")],
  },
  { title: "Disk latency", format: duration, series: [measured("per flush", "disk_latency_ns")] },
  { title: "Disk space used", format: percent, series: diskSeries(history) },
  {
    title: "Network",
    format: rate,
    binary: true,
    series: [
      { label: "received", key: "received_bytes" },
      { label: "sent", key: "sent_bytes" },
    ],
  },
  { title: "Network latency", format: duration, series: [measured("round trip", "round_trip_ns")] },
];

function markKind(event) {
  if (event.kind === "alert") return !event.over && "alert";
  // The reports of failovers are more exact, but are kept for a shorter time.
  if (event.kind === "move") return event.severity === "info" ? "change" : "failover";
  return ["config", "node", "member"].includes(event.kind) && "change";
}

function marksOf(events, failovers) {
  const secondsOf = (item) => Date.parse(item.time) / 1000;
  const reported = failovers
    .filter(({ planned }) => !planned)
    .map((report) => ({
      kind: "failover",
      at: secondsOf(report),
      text: `${report.volume || report.group} failed over to node ${report.to} in ${duration(report.outage_ns)}`,
    }));
  const isReported = (mark) => mark.kind === "failover" && reported.some(({ at }) => Math.abs(at - mark.at) < 30);
  const marks = events.map((event) => ({ kind: markKind(event), at: secondsOf(event), text: eventText(event) }));
  return [...reported, ...marks.filter((mark) => mark.kind && !isReported(mark))];
}

/**
 * useHistory polls the history of a `subject` from volumeSubject or nodeSubject, and its events.
 */
function useHistory(subject, period) {
  const every = period.to - period.from > 7200 ? 30 : 5;
  const history = usePoll(subject.operation.url(period.options), { every, keep: true });
  const events = useEvents(period.options);
  const failovers = useFailovers().data?.filter(subject.involves) ?? [];

  // The event of a move names only the new node.
  const describes = (event, failover) =>
    event.volume === failover.volume &&
    event.node === failover.to &&
    Math.abs(Date.parse(event.time) - Date.parse(failover.time)) < 30_000;
  const isOwnMove = (event) => event.kind === "move" && failovers.some((failover) => describes(event, failover));
  const relevant = events.data?.filter((event) => subject.concerns(event) || isOwnMove(event));
  return {
    history,
    events: { ...events, data: relevant },
    marks: marksOf(relevant ?? [], failovers),
  };
}

const volumeSubject = ({ name, members, group }) => ({
  operation: op.VolumeHistory.of(name),
  concerns(event) {
    if (event.volume) return event.volume === name;
    if (event.group) return event.group === group;
    if (event.node) return members?.includes(event.node);
    return event.kind !== "config"; // users and secrets do not affect a volume's clients
  },
  involves: (failover) => failover.volume === name || (group && failover.group === group),
});

const nodeSubject = ({ name }) => ({
  operation: op.NodeHistory.of(name),
  concerns: (event) => event.node === name,
  involves: (failover) => failover.from === name || failover.to === name,
});

function Charts({ history, charts, period, marks, onZoom }) {
  if (!history.points?.length) {
    return html`
      <${Empty} title="Nothing was recorded in this period">
        The nodes measure every ten seconds, and keep 30 days.
      <//>
    `;
  }

  // A young cluster would leave most of the period empty.
  const end = Math.min(period.to, period.now);
  const firstStep = Date.parse(history.points[0].time) / 1000 - history.step_ns / 1e9;
  const earliest = Math.min(firstStep, end - 180, ...marks.map(({ at }) => at).filter((at) => at > period.from));
  const range = [Math.max(period.from, earliest), end];
  const shared = { history, range, onZoom, marks: marks.filter(({ at }) => at >= range[0] && at <= end) };
  const amount = (kind) => shared.marks.filter((mark) => mark.kind === kind).length;
  const chart = (spec) => html`<${Chart} key=${spec.title + spec.series.length} ...${shared} ...${spec} />`;
  const figures = charts(history)
    .filter(({ series }) => series.length > 0)
    .map(chart);

  return html`
    <div class="charts">${figures}</div>
    <p class="legend tools muted">
      <span class="key failovers">Failovers: ${amount("failover")}</span>
      <span class="key raised">Alerts: ${amount("alert")}</span>
      <span class="key changes">Changes: ${amount("change")}</span>
      <span>Each point covers ${duration(history.step_ns)}.</span>
      <span class="wide">Drag across a chart to zoom in.</span>
    </p>
  `;
}

function History({ subject, charts, about }) {
  const period = useChartPeriod();
  const { history, events, marks } = useHistory(subject, period);
  const show = (data) =>
    html`<${Charts} history=${data} charts=${charts} period=${period} marks=${marks} onZoom=${zoom} />`;
  return html`
    <${Section} title="History" about=${about} tools=${html`<${PeriodPicker} period=${period} />`}>
      <${Polled} poll=${history}>${show}<//>
    <//>
    <${Section} title="Events in this period"><${EventList} poll=${events} first=${10} /><//>
  `;
}

export const VolumeHistory = ({ volume }) => html`
  <${History} subject=${volumeSubject(volume)} charts=${volumeCharts}
    about=${volume.forecast && `Space: ${forecastText(volume.forecast)}.`} />
`;

export const NodeHistory = ({ node }) => html`<${History} subject=${nodeSubject(node)} charts=${nodeCharts} />`;

/** RecentLoad is a glance at a volume's history. */
export function RecentLoad({ volume }) {
  const period = usePeriod("1h");
  const { history, marks } = useHistory(volumeSubject(volume), period);
  const whole = (parameters) => href(["volumes", volume.name, "history"], parameters);
  const onZoom = (from, to) => location.assign(whole({ from: Math.floor(from), to: Math.ceil(to) }));
  const charts = () => volumeCharts().slice(0, 2);
  const show = (data) =>
    html`<${Charts} history=${data} charts=${charts} period=${period} marks=${marks} onZoom=${onZoom} />`;
  return html`
    <${Section} title="Load in the last hour" tools=${html`<a href=${whole()}>All charts</a>`}>
      <${Polled} poll=${history}>${show}<//>
    <//>
  `;
}
