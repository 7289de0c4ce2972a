// The snapshots of one export.

import { html } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { bytes, time } from "../base/format.js";
import { href } from "../base/route.js";
import { Act, actionsColumn } from "../parts/dialog.js";
import { Badge, Polled, Section, useRights } from "../parts/parts.js";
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
export function scheduleText({ snapshots = {} }) {
  const { locked_until, ...kept } = snapshots;
  const named = (period) => (period === "frequent" ? "every 15 minutes" : period);
  const periods = Object.entries(kept).map(([period, amount]) => `${amount} ${named(period)}`);
  return [...periods, locked_until && `locked until ${locked_until}`].filter(Boolean).join(", ") || "no schedule";
}

export function Snapshots({ volume, path }) {
  const may = useRights();
  const poll = usePoll(op.Snapshots.of(volume).url({ path }), { every: 30 });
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
    amountColumn("Deleting frees", (snapshot) => snapshot.unique_bytes, bytes),
    amountColumn("With all older", (snapshot) => snapshot.cumulative_bytes, bytes),
    actionsColumn(nameOf, actionsOf),
  ];
  const show = (all) => html`
    <${Table} label="List of snapshots" columns=${columns} rows=${all.toReversed()} id=${nameOf} first=${10}
      none="No snapshots" advice="Without one, a deleted file can come back only from a backup." />
  `;
  const tools = [scheduleSnapshots, takeSnapshot].map((actionOf) => html`<${Act} action=${actionOf(volume, path)} />`);
  return html`
    <${Section} title="Snapshots" tools=${tools}>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}
