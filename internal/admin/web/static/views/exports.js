// The lists of exports, and the view of one export.

import { html, useContext, useMemo } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { pairsText } from "../base/fields.js";
import { bytes, count, list, number } from "../base/format.js";
import { useNames, withName } from "../base/known.js";
import { href, useParameter } from "../base/route.js";
import { Act, Actions, actionsColumn } from "../parts/dialog.js";
import {
  Cluster,
  Command,
  Empty,
  ExportLink,
  Facts,
  Link,
  Name,
  Note,
  Polled,
  Section,
  Used,
  useRights,
  useConfig,
} from "../parts/parts.js";
import { Search, Table } from "../parts/table.js";
import { addExport, clientText, editExport, removeExport, setQuota } from "../actions/exports.js";
import { Snapshots, maySeparate, scheduleText, snapshotActions } from "./snapshots.js";

/** above returns the directories that enclose a path, the innermost first. */
function above(path) {
  const parent = path.slice(0, path.lastIndexOf("/")) || "/";
  return path === "/" ? [] : [parent, ...above(parent)];
}

/** rowsOf returns a volume's exports. `mayShare` marks those whose files may be another's. */
function rowsOf({ name, exports = [] }) {
  const paths = new Set(exports.map(({ path }) => path));
  const mayShare = ({ path, claim, refer, snapshots }) =>
    !claim && !refer && !snapshots && above(path).some((outer) => paths.has(outer));
  return exports.map((settings) => ({ ...settings, volume: name, mayShare: mayShare(settings) }));
}

/** withHolders settles `mayShare` in a volume's rows: an export shares if it has no dataset. */
function withHolders(rows, datasets) {
  const byPath = (items) => new Map(items.map((item) => [item.path, item]));
  const [exports, own] = [byPath(rows), byPath(datasets)];
  return rows.map((row) => {
    if (!row.mayShare) return row;
    const path = !own.has(row.path) && above(row.path).find((outer) => own.has(outer) && exports.has(outer));
    const holder = path && { ...exports.get(path), mayShare: false, dataset: own.get(path) };
    return { ...row, mayShare: false, holder };
  });
}

/**
 * useExports polls the exports of all volumes, or of the named one. Each gets its `volume`. One
 * whose files are in the snapshots, backups and quota of another gets that as its `holder`.
 */
export function useExports(only) {
  const { status } = useContext(Cluster);
  const config = useConfig();
  const volumes = useMemo(
    () => config.data && (config.data.spec.volumes ?? []).filter(({ name }) => !only || name === only).map(rowsOf),
    [config.data, only],
  );

  const isServed = (name) => status.volumes?.some((volume) => volume.name === name && volume.serving);
  const asked = volumes?.filter((rows) => rows.some((row) => row.mayShare) && isServed(rows[0].volume)) ?? [];
  const urls = asked.map((rows) => op.Datasets.of(rows[0].volume).url());
  const datasets = usePoll(urls, { every: 30 }).data;
  function settled(rows) {
    const known = datasets?.[asked.indexOf(rows)];
    return known ? withHolders(rows, known) : rows;
  }
  return { ...config, data: useMemo(() => volumes?.flatMap(settled), [volumes, datasets]) };
}

const withHolder = ({ volume, holder }) =>
  holder && html`with <${ExportLink} volume=${volume} path=${holder.path} />`;

const clientsText = ({ clients }, most) => list((clients ?? []).map(clientText), most);

function notesOf({ claim, refer, dataset }) {
  const operation = dataset?.operation;
  return [
    claim && `Kubernetes claim ${claim.name}`,
    refer && `refers to ${refer}`,
    dataset && !dataset.exported && "not exported",
    dataset?.mirror && "read-only mirror",
    dataset?.counting && "still being counted",
    operation && `${operation.kind}: ${count(operation.done.files, "file")} so far`,
    operation?.stalled,
    dataset?.problem,
  ]
    .filter(Boolean)
    .join("; ");
}

export const exportColumn = {
  heading: "Export",
  cell: (row) =>
    html`<${ExportLink} volume=${row.volume} path=${row.path} /><small><${Name} text=${notesOf(row)} /></small>`,
  sort: (row) => row.path,
};

export const volumeColumn = {
  heading: "Volume",
  cell: (row) => html`<${Link} kind="volumes" name=${row.volume} />`,
  sort: (row) => row.volume,
};

const clientsColumn = { heading: "Clients", cell: (row) => html`<${Name} text=${clientsText(row, 2)} />` };

const usageColumn = (heading, key, format, usageOf) => ({
  heading,
  kind: "number",
  cell(row) {
    const usage = usageOf(row);
    if (!usage) return withHolder(row);
    return html`<${Used} used=${usage.used[key]} limit=${usage.limit[key]} format=${format} />`;
  },
  sort: (row) => usageOf(row)?.used[key] ?? 0,
});

const usageColumns = (usageOf) => [
  usageColumn("Stored", "bytes", bytes, usageOf),
  usageColumn("Files", "files", number, usageOf),
];

function exportActions(row) {
  const { volume, path, clients } = row;
  const removed = clients === undefined;
  if (removed) return [{ ...removeExport(volume, path), label: "Delete its files", initial: { delete_data: true } }];
  const quota = maySeparate(row) && setQuota(volume, path);
  return [editExport(volume, path), quota, ...snapshotActions(row), removeExport(volume, path)];
}

/** ExportTable is a searchable section with polled exports. */
export function ExportTable({ title, about, poll, columns, tools, children }) {
  const search = useParameter("q");
  const texts = (row) => [row.volume, row.path, row.claim?.name, clientsText(row, Infinity), scheduleText(row)];
  const show = (rows) => html`
    <${Table} label="List of exports" columns=${columns} rows=${rows} query=${search.value} texts=${texts}
      id=${(row) => row.volume + row.path} none="No exports"
      advice="An export is a directory of a volume that clients can mount." />
  `;
  return html`
    <${Section} title=${title} about=${about} tools=${html`<${Search} label="Find an export" ...${search} />${tools}`}>
      ${children}
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}

const actions = actionsColumn((row) => row.path, exportActions);

export function AllExports() {
  const { volumes } = useContext(Cluster).status;
  const columns = [exportColumn, volumeColumn, clientsColumn, actions];
  const tools = volumes.length > 0 && html`<${Act} primary action=${addExport(volumes)} />`;
  return html`<${ExportTable} title="All exports" poll=${useExports()} columns=${columns} tools=${tools} />`;
}

function Owners({ volume, path }) {
  const poll = usePoll(op.Usage.of(volume).url({ path }), { every: 30 });
  const search = useParameter("owner");
  const rows = useMemo(() => poll.data?.toSorted((a, b) => b.used.bytes - a.used.bytes), [poll.data]);
  const accountOf = useNames(rows);
  const idOf = ({ kind, id }) => `${kind} ${id}`;
  const nameOf = (owner) => withName(idOf(owner), accountOf(owner));
  const columns = [
    { heading: "Owner", cell: (owner) => html`<${Name} text=${nameOf(owner)} />`, sort: nameOf },
    ...usageColumns((owner) => owner),
    actionsColumn(idOf, (owner) => [setQuota(volume, path, owner)]),
  ];
  const show = () => html`
    <${Table} label="Usage by owner" columns=${columns} rows=${rows} id=${idOf} first=${6} none="No files"
      query=${search.value} texts=${(owner) => [nameOf(owner)]} />
  `;
  return html`
    <${Section} title="Users and Unix groups" tools=${html`<${Search} label="Find a name or an ID" ...${search} />`}>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}

function Export({ row }) {
  const { volume, path, dataset, holder } = row;
  const may = useRights();
  const described = usePoll(op.Volume.of(volume).url(), { every: 0 }).data;
  const mount = described?.mounts?.[described.spec.exports.findIndex((other) => other.path === path)];
  const facts = [
    ["Note", notesOf(row) && html`<${Name} text=${notesOf(row)} />`],
    ["Clients", row.clients?.map((client) => html`<div><${Name} text=${clientText(client)} /></div>`)],
    ["Stored", dataset && html`<${Used} used=${dataset.used.bytes} limit=${dataset.limit.bytes} />`],
    ["Files", dataset && html`<${Used} used=${dataset.used.files} limit=${dataset.limit.files} format=${number} />`],
    ["Usage and quota", withHolder(row)],
    ["Snapshots", html`<${Name} text=${scheduleText(row)} />`],
    ["Backups", withHolder(row)],
    ["Rate limit", pairsText(row.limit)],
    ["Audit log", row.audit ?? "off"],
    ["To mount it", mount && !row.claim && html`<${Command} text=${mount} />`],
  ];
  const tools = html`
    ${may(op.Files) && html`<a class="button" href=${href(["volumes", volume, "files"], { path })}>Browse files</a>`}
    <${Actions} about=${path} shown=${1} actions=${exportActions(row)} />
  `;
  return html`
    <${Section} title=${html`Export <${Name} text=${path} />`} tools=${tools}><${Facts} facts=${facts} /><//>
    <${Snapshots} row=${row} />
    ${!holder && html`<${Owners} volume=${volume} path=${path} />`}
  `;
}

/** withDatasets gives each export its usage, and adds the files of exports that were removed. */
function withDatasets(volume, exports, datasets = []) {
  const rows = new Map(exports.map((row) => [row.path, row]));
  for (const dataset of datasets) {
    rows.set(dataset.path, { volume, path: dataset.path, ...rows.get(dataset.path), dataset });
  }
  return [...rows.values()].filter((row) => "clients" in row || !row.dataset.exported);
}

export function VolumeExports({ volume: { name, serving } }) {
  const path = useParameter("path").value;
  const exports = useExports(name);
  const datasets = usePoll(serving && op.Datasets.of(name).url(), { every: 10 });
  const rows = useMemo(
    () => exports.data && withDatasets(name, exports.data, datasets.data),
    [exports.data, datasets.data],
  );
  const poll = { ...exports, data: rows };

  function showOne() {
    const row = rows.find((row) => row.path === path);
    if (!row) return html`<${Empty} title=${html`There is no export <${Name} text=${path} />`} />`;
    return html`<${Export} key=${path} row=${row} />`;
  }
  if (path) return html`<${Polled} poll=${poll}>${showOne}<//>`;

  const unknown = serving ? datasets.error?.message : "no node is seen to serve the volume";
  return html`
    <${ExportTable} title="Exports" poll=${poll} tools=${html`<${Act} primary action=${addExport([{ name }])} />`}
      columns=${[exportColumn, clientsColumn, ...usageColumns((row) => row.dataset), actions]}>
      ${unknown && html`<${Note} tone="warn" text="the present usage is unknown: ${unknown}" />`}
    <//>
  `;
}
