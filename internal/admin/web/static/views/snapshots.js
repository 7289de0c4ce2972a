// The snapshots of one export.

import { html } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { bytes, time } from "../base/format.js";
import { href } from "../base/route.js";
import { Act, actionsColumn } from "../parts/dialog.js";
import { Badge, ExportLink, Polled, Section, useRights } from "../parts/parts.js";
import { Table, amountColumn } from "../parts/table.js";
import {
  cloneSnapshot,
  deleteSnapshot,
  lockSnapshot,
  rollBack,
  scheduleSnapshots,
  takeSnapshot,
} from "../actions/snapshots.js";

/** scheduleText describes an export's snapshot schedule. */
export function scheduleText({ snapshots = {}, holder, mayShare }) {
  if (holder) return `with ${holder.path}: ${scheduleText(holder)}`;
  if (mayShare) return "no schedule of its own";

  const { locked_until, ...kept } = snapshots;
  const named = (period) => (period === "frequent" ? "every 15 minutes" : period);
  const periods = Object.entries(kept).map(([period, amount]) => `${amount} ${named(period)}`);
  return [...periods, locked_until && `locked until ${locked_until}`].filter(Boolean).join(", ") || "no schedule";
}

/** maySeparate reports whether an export can get a quota, a schedule or a snapshot of its own. */
export const maySeparate = ({ holder }) => !holder?.dataset.snapshots;

/** snapshotActions returns the actions that give an export snapshots. */
export const snapshotActions = (row) =>
  maySeparate(row) ? [scheduleSnapshots(row.volume, row.path), takeSnapshot(row.volume, row.path)] : [];

/** Snapshots lists those that have an export's files. Another export's are managed in its view. */
export function Snapshots({ row }) {
  const { volume, path, holder } = row;
  const may = useRights();
  const poll = usePoll(op.Snapshots.of(volume).url({ path: holder?.path ?? path }), { every: 30 });
  const nameOf = ({ name }) => name;
  const nameCell = ({ name, locked_until }) => html`
    ${may(op.Files) ? html`<a href=${href(["volumes", volume, "files"], { path, snapshot: name })}>${name}</a>` : name}
    ${locked_until && html` <${Badge} word="locked until ${time(locked_until)}" />`}
  `;
  const actionsOf = (snapshot) => [
    cloneSnapshot(volume, snapshot),
    rollBack(volume, snapshot),
    lockSnapshot(volume, snapshot),
    !snapshot.locked_until && deleteSnapshot(volume, snapshot),
  ];
  const columns = [
    { heading: "Name", cell: nameCell, sort: nameOf },
    { heading: "Taken", cell: (snapshot) => time(snapshot.time), sort: (snapshot) => Date.parse(snapshot.time) },
    !holder && amountColumn("Deleting frees", (snapshot) => snapshot.unique_bytes, bytes),
    !holder && amountColumn("With all older", (snapshot) => snapshot.cumulative_bytes, bytes),
    !holder && actionsColumn(nameOf, actionsOf),
  ];
  const show = (all) => html`
    <${Table} label="List of snapshots" columns=${columns} rows=${all.toReversed()} id=${nameOf} first=${10}
      none="No snapshots" advice="Without one, a deleted file can come back only from a backup." />
  `;
  const tools = snapshotActions(row).map((action) => html`<${Act} action=${action} />`);
  const title = holder ? html`Snapshots of <${ExportLink} volume=${volume} path=${holder.path} />` : "Snapshots";
  return html`
    <${Section} title=${title} tools=${tools}>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}
