// What the overview opens with: how much clients can still write, and how much they transfer.

import { html, useContext, useMemo } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { bytes, capitalize, count, rate } from "../base/format.js";
import { href } from "../base/route.js";
import { Chart } from "../parts/chart.js";
import { Bar, Cluster, Empty, Link, Polled, Section, forecastText } from "../parts/parts.js";
import { usePeriod } from "../parts/period.js";

// More bars would make the card taller than the chart beside it.
const mostBars = 4;

// Each volume in the chart costs a request.
const mostCharted = 8;

const percentOf = ({ space }) => space?.used_percent ?? 0;

/** fullnessText says how full a volume is. Without a size, that includes whatever else is on its disk. */
export const fullnessText = (volume) => `${volume.size_bytes ? "" : "its disk is "}${percentOf(volume)} % full`;

function toneOfSpace({ full, at_size, warning_percent = 0, size_warning_percent = 0 }) {
  const warning = Math.max(warning_percent, size_warning_percent);
  if (full || at_size || warning >= 90) return "bad";
  return warning > 0 ? "warn" : "";
}

function VolumeSpace({ volume }) {
  const { name, space = {}, serving, used_bytes, datasets, forecast } = volume;
  const link = html`<b><${Link} kind="volumes" name=${name} /></b>`;
  const stored = serving && `${bytes(used_bytes)} stored`;

  // A leader of an earlier release does not report it either.
  if (space.available_bytes === undefined) {
    return html`<li><div class="heading">${link}<span class="muted">${stored || "not known now"}</span></div></li>`;
  }

  const details = [
    capitalize(fullnessText(volume)),
    stored,
    datasets?.snapshot_bytes > 0 && `${bytes(datasets.snapshot_bytes)} in snapshots`,
    forecast?.bytes_per_day > 0 && forecastText(forecast),
  ];
  return html`
    <li>
      <div class="heading">${link}<span><b>${bytes(space.available_bytes)}</b> available</span></div>
      <${Bar} fraction=${percentOf(volume) / 100} tone=${toneOfSpace(space)} />
      <small>${details.filter(Boolean).join(" · ")}</small>
    </li>
  `;
}

/** Capacity shows the fullest volumes. They are not summed up, because they may share disks. */
export function Capacity() {
  const { volumes } = useContext(Cluster).status;
  const fullest = volumes.toSorted((a, b) => percentOf(b) - percentOf(a)).slice(0, mostBars);
  const about = `What clients can still write.${volumes.length > 1 ? " Volumes on one disk share its space." : ""}`;
  const tools = volumes.length > mostBars && html`<a href="#/volumes">All ${count(volumes.length, "volume")}</a>`;
  return html`
    <${Section} title="Capacity" about=${about} tools=${tools}>
      <ul class="capacity">${fullest.map((volume) => html`<${VolumeSpace} key=${volume.name} volume=${volume} />`)}</ul>
    <//>
  `;
}

/** summed adds up the throughput in several histories of the same period. */
function summed(histories) {
  const [{ step_ns }] = histories;
  const points = histories.flatMap((history) => history.points ?? []);
  const start = Math.min(...points.map(({ time }) => Date.parse(time)));

  // The last step is unfinished, so its time differs a little from one request to the next.
  const steps = new Map();
  for (const { time, read_bytes = 0, written_bytes = 0 } of points) {
    const step = Math.ceil((Date.parse(time) - start) / (step_ns / 1e6) - 0.05);
    const sum = steps.get(step) ?? { time, read_bytes: 0, written_bytes: 0 };
    sum.read_bytes += read_bytes;
    sum.written_bytes += written_bytes;
    steps.set(step, sum);
  }
  return { step_ns, points: [...steps].sort(([a], [b]) => a - b).map(([, sum]) => sum) };
}

const series = [
  { label: "read", key: "read_bytes" },
  { label: "written", key: "written_bytes" },
];

/** Throughput charts the last hour of all volumes, or of those with the most clients. */
export function Throughput() {
  const { volumes } = useContext(Cluster).status;
  const period = usePeriod("1h");
  const charted = volumes.toSorted((a, b) => (b.client_count ?? 0) - (a.client_count ?? 0)).slice(0, mostCharted);
  const urls = charted.map(({ name }) => op.VolumeHistory.of(name).url(period.options)).sort();
  const poll = usePoll(urls, { every: 10, keep: true });
  const history = useMemo(() => poll.data && summed(poll.data), [poll.data]);

  function show() {
    if (history.points.length === 0) {
      return html`<${Empty} title="Nothing was recorded yet">The nodes measure every ten seconds.<//>`;
    }

    // A young cluster would leave most of the hour empty.
    const first = Math.min(Date.parse(history.points[0].time) / 1000, period.to - 180);
    const onZoom = (from, to) =>
      location.assign(href(["volumes", charted[0].name, "history"], { from: Math.floor(from), to: Math.ceil(to) }));
    const title = volumes.length > mostCharted ? `The ${mostCharted} volumes with the most clients` : "All volumes";
    return html`
      <${Chart} title=${title} history=${history} series=${series} format=${rate} binary marks=${[]}
        range=${[Math.max(period.from, first), period.to]} onZoom=${onZoom} />
    `;
  }
  return html`
    <${Section} title="Throughput" tools=${html`<a href="#/load">Its sources</a>`}>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}
