// The sources of the current load, as in `holdfast top`.

import { html } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { duration, list, number, percent, rate } from "../base/format.js";
import { useNames, withName } from "../base/known.js";
import { useParameter } from "../base/route.js";
import { Field } from "../parts/form.js";
import { Bar, Empty, Link, Name, Note, Polled, Section } from "../parts/parts.js";
import { Table } from "../parts/table.js";

const measures = [
  { key: "", label: "Operations", of: (row) => row.ops },
  { key: "bytes", label: "Bytes", of: (row) => row.read_bytes + row.written_bytes },
  { key: "latency", label: "Latency", of: (row) => row.latency_ns },
];

function Ranking({ heading, rows, measure, volume }) {
  const most = Math.max(...rows.map(measure.of));
  const amount = (heading, cell) => ({ heading, cell, kind: "number" });
  const columns = [
    {
      heading,
      kind: "grow",
      cell: (row) => html`<${Name} text=${row.name} /><${Bar} fraction=${measure.of(row) / most} />`,
    },
    !volume && {
      heading: "Volume",
      kind: "nowrap",
      cell: (row) => html`<${Link} kind="volumes" name=${row.volume} />`,
    },
    amount("Ops/s", (row) => number(row.ops)),
    amount("Read", (row) => rate(row.read_bytes)),
    amount("Written", (row) => rate(row.written_bytes)),
    amount("Latency", (row) => duration(row.latency_ns)),
    rows.some((row) => row.limited_ops) &&
      amount("Limited", (row) => row.limited_ops && percent((100 * row.limited_ops) / row.ops)),
  ];
  return html`<div><${Table} label="Load by ${heading.toLowerCase()}" columns=${columns} rows=${rows} /></div>`;
}

/** Top shows the load of one volume, or of all if there is no `volume`. */
export function Top({ volume, limit = 15 }) {
  const sort = useParameter("sort");
  const measure = measures.find(({ key }) => key === sort.value) ?? measures[0];
  const poll = usePoll(op.Top.url({ volume, sort: measure.key, limit }), { every: 2 });
  const userOf = (row) => ({ kind: "user", id: row.name.replace("uid ", "") });
  const nameOf = useNames(poll.data?.users?.map(userOf));

  function show({ clients, users: ids, exports, files, missing }) {
    const users = ids?.map((row) => ({ ...row, name: withName(row.name, nameOf(userOf(row))) }));
    const lists = Object.entries({ Client: clients, User: users, Export: exports, File: files }).filter(
      ([, rows]) => rows?.length,
    );
    const ranking = ([heading, rows]) =>
      html`<${Ranking} key=${heading} heading=${heading} rows=${rows} measure=${measure} volume=${volume} />`;
    const rankings = html`<div class="rankings">${lists.map(ranking)}</div>`;
    return html`
      ${missing && html`<${Note} tone="warn" text="this omits any load on ${list(missing)}, which did not respond" />`}
      ${lists.length > 0 ? rankings : html`<${Empty} title="No requests" />`}
    `;
  }
  const tools = html`<${Field} label="Sort by" options=${measures.map(({ key, label }) => [key, label])} ...${sort} />`;
  return html`
    <${Section} title="Sources of the load" about="Averages over the last five to ten seconds." tools=${tools}>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}
