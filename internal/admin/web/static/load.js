// The sources of the current load, as in `holdfast top`.

import { html } from "./lib.js";
import { url, usePoll } from "./api.js";
import { command, duration, list, number, rate } from "./format.js";
import { Bar, Link, Name, Polled, Section, Table } from "./parts.js";
import { Field, useFields } from "./actions.js";

const measures = {
  ops: ["Operations", (row) => row.ops],
  bytes: ["Bytes", (row) => row.read_bytes + row.written_bytes],
  latency: ["Latency", (row) => row.latency_ns],
};

function Ranking({ heading, rows, measure, volume }) {
  const most = Math.max(...rows.map(measure));
  const columns = [
    [heading, (row) => html`<${Name} text=${row.name} /><${Bar} fraction=${measure(row) / most} />`, "grow"],
    !volume && ["Volume", (row) => html`<${Link} kind="volumes" name=${row.volume} />`],
    ["Ops/s", (row) => number(row.ops), "number"],
    ["Read", (row) => rate(row.read_bytes), "number"],
    ["Written", (row) => rate(row.written_bytes), "number"],
    ["Latency", (row) => duration(row.latency_ns), "number"],
    rows.some((row) => row.limited_ops) && ["Limited", (row) => row.limited_ops && `${Math.ceil((100 * row.limited_ops) / row.ops)} %`, "number"],
  ];
  return html`<div><${Table} label="Load by ${heading}" columns=${columns.filter(Boolean)} rows=${rows} /></div>`;
}

/** Top shows the load of one volume, or of all if `volume` is empty. */
export function Top({ volume = "", limit }) {
  const [{ sort }, field] = useFields({ sort: "ops" });
  const top = usePoll(url`/v1/top?volume=${volume}&sort=${sort}&limit=${limit}`, 2);
  const tools = html`<${Field} label="Sort by" options=${Object.entries(measures).map(([key, [text]]) => [key, text])} ...${field("sort")} />`;
  function show(data) {
    const lists = [["Client", data.clients], ["User", data.users], ["Export", data.exports], ["File", data.files]].filter(([, rows]) => rows?.length);
    return html`
      ${data.missing && html`<p class="note warn">This omits any load on ${list(data.missing)}, which did not respond.</p>`}
      <div class="rankings">
        ${lists.map(([heading, rows]) => html`<${Ranking} key=${heading} heading=${heading} rows=${rows} measure=${measures[sort][1]} volume=${volume} />`)}
      </div>
      <p class="muted">
        ${lists.length ? "Averages over" : "There were no requests during"} the last ${duration(data.window_ns)}.
        From a shell: <code>${command("top", volume, sort !== "ops" && ["--sort", sort])}</code>
      </p>
    `;
  }
  return html`<${Section} title="Sources of the load" tools=${tools}><${Polled} poll=${top}>${show}<//><//>`;
}

export const LoadView = () => html`<h1>Load</h1><${Top} limit="15" />`;
