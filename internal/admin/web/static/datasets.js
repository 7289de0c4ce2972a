// A volume's snapshots, usage, quotas and rate limits, with their dialogs.

import { html, useContext, useState } from "./lib.js";
import { call, url, usePoll } from "./api.js";
import { bytes, command, count, number, time } from "./format.js";
import { Badge, Bar, Cluster, Name, Polled, Search, Section, Table, matches } from "./parts.js";
import { Act, Dialog, Field, useFields, warnings } from "./actions.js";

const slowly = { timeout: 15000 };

/** Used shows an amount and, if there is one, its limit. */
function Used({ used, limit, format }) {
  if (!limit) return format(used);
  return html`${format(used)} of ${format(limit)} <${Bar} fraction=${used / limit} tone=${used / limit >= 0.9 ? "bad" : ""} />`;
}

const usageColumns = [
  ["Stored", (u) => html`<${Used} used=${u.used.bytes} limit=${u.limit.bytes} format=${bytes} />`, "nowrap"],
  ["Files", (u) => html`<${Used} used=${u.used.files} limit=${u.limit.files} format=${number} />`, "nowrap"],
];

const bySize = (all) => all.toSorted((a, b) => b.used.bytes - a.used.bytes);

function noteOf({ exported, mirror, counting, operation: op, problem }) {
  const notes = [!exported && "not exported", mirror && "mirror", counting && "still being counted", op && `${op.kind}: ${count(op.done.files, "file")} so far`, op?.stalled, problem];
  return html`<small><${Name} text=${notes.filter(Boolean).join("; ")} /></small>`;
}

/** Datasets lists what each export stores, and shows the snapshots and users of the chosen one. */
export function Datasets({ volume: v }) {
  const { session } = useContext(Cluster);
  const poll = usePoll(v.serving ? url`/v1/volumes/${v.name}/datasets` : null, 10, slowly);
  const [query, setQuery] = useState("");
  const [chosen, choose] = useState();
  const all = poll.data ?? [];
  const shown = all.find((d) => d.path === chosen) ?? (all.length === 1 && all[0]);
  const columns = [
    ["Export", (d) => html`<${Name} text=${d.path} /> ${noteOf(d)}`, "grow"],
    ...usageColumns,
    ["Snapshots", (d) => (d.snapshots || d.snapshot_bytes ? `${number(d.snapshots)}, holding ${bytes(d.snapshot_bytes)}` : "none"), "nowrap"],
    (all.length > 1 || session.role === "administrator") && ["Action", (d) => html`
      <div class="tools">
        ${all.length > 1 && html`<button aria-label=${`Details of ${d.path}`} aria-pressed=${d === shown} onClick=${() => choose(d.path)}>Details</button>`}
        ${d.exported && html`<${Act} label="Quota" about=${`of ${d.path}`} dialog=${html`<${SetQuota} volume=${v.name} path=${d.path} />`} />`}
      </div>
    `],
  ].filter(Boolean);
  const tools = html`
    ${(all.length > 10 || query) && html`<${Search} label="Find an export's usage" value=${query} onInput=${setQuery} />`}
    ${all.length > 1 && html`<${Act} label="Take a snapshot" about="of all exports" dialog=${html`<${TakeSnapshot} volume=${v.name} />`} />`}
  `;
  const table = (list) =>
    html`<${Table} label="Usage by export" columns=${columns} rows=${bySize(list.filter((d) => matches(query, d.path)))} id=${(d) => d.path} first=${10} none="No export matches." />`;
  return html`
    <${Section} title="Usage and quotas" tools=${tools}>
      ${v.serving ? html`<${Polled} poll=${poll}>${table}<//>` : html`<p class="muted">The usage is unknown while no node is seen to serve the volume.</p>`}
    <//>
    ${shown && html`<${Snapshots} key=${shown.path} volume=${v.name} path=${shown.path} /><${Owners} volume=${v.name} path=${shown.path} />`}
  `;
}

function Owners({ volume, path }) {
  const poll = usePoll(url`/v1/volumes/${volume}/usage?path=${path}`, 30, slowly);
  const columns = [["Owner", (u) => `${u.kind} ${u.id}`, "grow"], ...usageColumns];
  return html`
    <${Section} title=${html`Users and Unix groups in <${Name} text=${path} />`}>
      <${Polled} poll=${poll}>${(all) => html`<${Table} label="Usage by owner" columns=${columns} rows=${bySize(all)} first=${5} none="There are no files." />`}<//>
    <//>
  `;
}

function Snapshots({ volume, path }) {
  const { session } = useContext(Cluster);
  const poll = usePoll(url`/v1/volumes/${volume}/snapshots?path=${path}`, 30, slowly);
  const locked = (s) => Boolean(s.locked_until);
  const act = (label, Kind, s) => html`<${Act} label=${label} about=${s.name} dialog=${html`<${Kind} volume=${volume} snapshot=${s} />`} />`;
  const columns = [
    ["Name", (s) => html`<${Name} text=${s.name} /> ${locked(s) && html`<${Badge} word=${`locked until ${time(s.locked_until)}`} />`}`, "grow"],
    ["Taken", (s) => time(s.time), "nowrap"],
    ["Holds", (s) => bytes(s.unique_bytes), "number"],
    ["With older", (s) => bytes(s.cumulative_bytes), "number"],
    session.role === "administrator" && ["Action", (s) => html`
      <div class="tools">${act("Clone", Clone, s)}${act("Roll back", Rollback, s)}${act("Lock", Lock, s)}${!locked(s) && act("Delete", Delete, s)}</div>
    `],
  ].filter(Boolean);
  const table = (all) => html`<${Table} label="List of snapshots" columns=${columns} rows=${all.toReversed()} id=${(s) => s.name} first=${10} none="There are no snapshots." />`;
  const tools = html`
    <${Act} label="Schedule" about=${`snapshots of ${path}`} dialog=${html`<${Schedule} volume=${volume} path=${path} />`} />
    <${Act} label="Take a snapshot" about=${`of ${path}`} dialog=${html`<${TakeSnapshot} volume=${volume} path=${path} />`} />
  `;
  return html`<${Section} title=${html`Snapshots of <${Name} text=${path} />`} tools=${tools}><${Polled} poll=${poll}>${table}<//><//>`;
}

function TakeSnapshot({ volume, path }) {
  const [f, field] = useFields({ name: "" });
  const name = f.name.trim();
  async function run() {
    const [first] = await call("POST", url`/v1/volumes/${volume}/snapshots`, { path, name });
    return [`the snapshot was taken, and clients find it as \`.snapshot/${first.name}\` unless they have \`no_snapdir\``];
  }
  return html`
    <${Dialog} title="Take a snapshot of ${path ?? "all exports"}" confirm="Take it" line=${command("snapshot", "create", volume, path, name)} run=${run}>
      <p>This copies nothing. The snapshot needs space only as files are changed or deleted afterward.</p>
      <${Field} label="Name (optional)" placeholder="before-upgrade" ...${field("name")} />
    <//>
  `;
}

function Delete({ volume, snapshot: { path, name, owner, unique_bytes } }) {
  async function run() {
    await call("DELETE", url`/v1/volumes/${volume}/snapshots?path=${path}&name=${name}`);
    return [`snapshot ${name} was deleted, and its space is being reclaimed`];
  }
  return html`
    <${Dialog} title="Delete snapshot ${name}" confirm="Delete" danger line=${command("snapshot", "delete", volume, path, name)} run=${run}>
      <p>This cannot be undone, and frees up to ${bytes(unique_bytes)}.${owner && ` The snapshot is managed by ${owner}.`}</p>
    <//>
  `;
}

function Rollback({ volume, snapshot: { path, name } }) {
  async function run() {
    const { undo } = await call("POST", url`/v1/volumes/${volume}/snapshots/rollback`, { path, name });
    return [`${path} was rolled back`, `snapshot ${undo} has the previous state`];
  }
  return html`
    <${Dialog} title="Roll ${path} back to ${name}" confirm="Roll back" danger line=${command("snapshot", "rollback", volume, path, name)} run=${run}>
      <p>All files return to the state of the snapshot. The current state is kept as another snapshot. Clients wait meanwhile.</p>
      <p class="note warn">Stop the programs that use the export first. Their open files and directories become stale.</p>
    <//>
  `;
}

function Clone({ volume, snapshot: { path, name } }) {
  const [f, field] = useFields({ to: "" });
  const to = f.to.trim();
  async function run() {
    const change = await call("POST", url`/v1/volumes/${volume}/snapshots/clone`, { path, name, to });
    return [`volume ${volume} exports ${to}`, `on a client, run \`${change.mount}\` as root`, ...warnings(change)];
  }
  return html`
    <${Dialog} title="Clone snapshot ${name}" confirm="Clone" line=${command("snapshot", "clone", volume, path, name, to || "NEW-PATH")} run=${run}>
      <p>This creates a writable export that shares the snapshot's data, with the same client list and audit setting as <${Name} text=${path} />.</p>
      <${Field} label="Path of the clone" placeholder="/test" required ...${field("to")} />
    <//>
  `;
}

function Lock({ volume, snapshot: { path, name } }) {
  const [{ days }, field] = useFields({ days: "30" });
  async function run() {
    const until = new Date(Date.now() + days * 864e5);
    await call("POST", url`/v1/volumes/${volume}/snapshots/lock`, { path, name, until });
    return [`snapshot ${name} cannot be deleted before ${time(until)}`];
  }
  return html`
    <${Dialog} title="Lock snapshot ${name}" confirm="Lock" danger line=${command("snapshot", "lock", volume, path, name, "--until", `${days}d`)} run=${run}>
      <${Field} label="Days" required inputmode="numeric" pattern="[0-9]{1,4}" ...${field("days")} />
      <p class="note warn">A lock cannot be shortened. Until it ends, neither the snapshot nor its export's data or volume can be deleted.</p>
    <//>
  `;
}

/** changeExport lets `edit` change an export's current configuration, and reports the outcome. */
async function changeExport(volume, path, edit) {
  const config = await call("GET", "/v1/config");
  const e = config.spec.volumes.find((v) => v.name === volume)?.exports.find((e) => e.path === path);
  if (!e) throw new Error(`volume ${volume} does not export ${path}`);
  edit(e);
  const change = await call("PUT", url`/v1/volumes/${volume}/exports`, { export: e, base: config.revision });
  const said = (c) => `the setting was changed from ${c.old ?? "none"} to ${c.new ?? "none"}`;
  return [...(change.changes?.map(said) ?? ["nothing was changed"]), ...warnings(change)];
}

function Schedule({ volume, path }) {
  const poll = usePoll(url`/v1/volumes/${volume}/exports`, 3600, slowly);
  const [typed, field] = useFields({});
  const now = poll.data?.find((e) => e.path === path)?.snapshots ?? {};
  const keep = ["hourly", "daily", "weekly"].map((period) => [period, typed[period] ?? String(now[period] ?? 0)]);
  const until = (typed.until ?? now.locked_until ?? "").trim();
  const text = [...keep.filter(([, n]) => n > 0), ...(until ? [["locked_until", until]] : [])].map((pair) => pair.join("=")).join() || "none";
  async function run() {
    if (!poll.data) throw new Error("the current schedule is not known yet: try again");
    return changeExport(volume, path, (e) => (e.snapshots = { ...Object.fromEntries(keep.map(([period, n]) => [period, Number(n)])), locked_until: until }));
  }
  return html`
    <${Dialog} title="Schedule snapshots of ${path}" confirm="Save" line=${command("export", "set", volume, path, "--snapshots", text)} run=${run}>
      <p>Enter how many snapshots to keep. Older ones are deleted. With 0, none are taken, and the existing ones stay.</p>
      <div class="entry">
        ${keep.map(([period, n]) => html`<${Field} label="Keep ${period}" required inputmode="numeric" pattern="[0-9]{1,4}" ...${field(period)} value=${n} />`)}
      </div>
      <${Field} label="Locked until (optional)" placeholder="2027-06-30" pattern="[0-9]{4}-[0-9]{2}-[0-9]{2}" ...${field("until")} value=${until} />
      ${until && html`<p class="note warn">This cannot be undone. Before that date, no command can shorten the schedule, or delete its snapshots, the export or the volume.</p>`}
    <//>
  `;
}

const rateKeys = ["ops", "bytes", "burst"];
const rateFields = (limit) => Object.fromEntries(rateKeys.map((key) => [key, String(limit?.[key] ?? "")]));
const rateSpec = (f) => ({ ops: Number(f.ops) || undefined, bytes: f.bytes.trim() || undefined, burst: f.burst.trim() || undefined });
const rateText = (limit) => rateKeys.filter((key) => limit?.[key]).map((key) => `${key}=${limit[key]}`).join();

const RateFields = ({ field }) => html`
  <div class="entry">
    <${Field} label="Requests per second" inputmode="numeric" pattern="[0-9]*" ...${field("ops")} />
    <${Field} label="Bytes per second" placeholder="50MiB" ...${field("bytes")} />
    <${Field} label="Burst" placeholder="1s" ...${field("burst")} />
  </div>
`;

export const settingsText = (e) => [e.refer && `refers to ${e.refer}`, e.limit && `limit ${rateText(e.limit)}`, e.audit && `audit ${e.audit}`].filter(Boolean).join("; ");

export function ExportSettings({ volume, exported: e }) {
  const [f, field] = useFields({ ...rateFields(e.limit), audit: e.audit ?? "", refer: e.refer ?? "" });
  const [limit, audit, refer] = [rateSpec(f), f.audit, f.refer.trim()];
  const run = () => changeExport(volume, e.path, (now) => Object.assign(now, { limit, audit, refer }));
  const line = command("export", "set", volume, e.path, "--limit", rateText(limit) || "none", "--audit", audit || "none", "--refer", refer || "none");
  return html`
    <${Dialog} title="Settings of ${e.path}" confirm="Save" line=${line} run=${run}>
      <p>Requests that exceed a limit are delayed. An empty field means no limit.</p>
      <${RateFields} field=${field} />
      <${Field} label="Audit log" options=${[["", "Off"], ["changes", "Changes and refusals"], ["opens", "Opens as well"]]} ...${field("audit")} />
      <${Field} label="Refers to (optional)" placeholder="homes:/home" ...${field("refer")} hint="NFSv4 clients are sent to VOLUME:PATH, or to PATH@HOST on another server." />
      ${refer && !e.refer && html`<p class="note warn">Files that ${e.path} has become read-only and hidden.</p>`}
    <//>
  `;
}

export const ClientLimits = ({ volume, limits }) => html`
  <div class="heading">
    <span class="muted grow">${limits.map((c) => `${c.match}: ${rateText(c) || "exempt"}`).join("  ·  ") || "No client has a rate limit."}</span>
    <${Act} label="Limit a client" dialog=${html`<${LimitClient} volume=${volume} />`} />
  </div>
`;

function LimitClient({ volume }) {
  const [f, field] = useFields({ match: "", ...rateFields() });
  const [match, limit] = [f.match.trim(), rateSpec(f)];
  async function run() {
    const config = await call("GET", "/v1/config");
    const spec = config.spec.volumes.find((v) => v.name === volume);
    spec.client_limits = [...(spec.client_limits ?? []).filter((c) => c.match !== match), ...(rateText(limit) ? [{ match, ...limit }] : [])];
    const change = await call("PUT", url`/v1/volumes/${volume}`, { spec, base: config.revision });
    return [change.changes ? `the limit of ${match} was changed` : "nothing was changed", ...warnings(change)];
  }
  return html`
    <${Dialog} title="Limit a client of ${volume}" confirm="Save" line=${command("clients", "limit", volume, match || "ADDRESS", rateText(limit) || "none")} run=${run}>
      <p>Requests that exceed the limit are delayed. With empty fields, the entry is removed.</p>
      <${Field} label="Address or network" placeholder="10.0.0.71" required ...${field("match")} hint="Each address of a network gets the whole limit." />
      <${RateFields} field=${field} />
    <//>
  `;
}

function SetQuota({ volume, path }) {
  const [f, field] = useFields({ kind: "", id: "default", size: "", files: "" });
  const [kind, id, size, files] = [f.kind, f.id.trim(), f.size.trim(), f.files.trim()];
  function limitIn(quota) {
    if (!kind) return quota;
    if (id === "default") return (quota[`each_${kind}`] ??= {});
    const list = (quota[`${kind}s`] ??= []);
    if (!list.some((o) => o.id === Number(id))) list.push({ ...(Number(id) && quota[`each_${kind}`]), id: Number(id) });
    return list.find((o) => o.id === Number(id));
  }
  async function run() {
    if (!size && !files) throw new Error("enter a size or a number of files");
    return changeExport(volume, path, (e) => {
      const limit = limitIn((e.quota ??= {}));
      if (size) limit.size = size === "none" ? 0 : size;
      if (files) limit.files = files === "none" ? 0 : Number(files);
    });
  }
  const line = command("quota", "set", volume, path, kind && [`--${kind}`, id], size && ["--size", size], files && ["--files", files]);
  return html`
    <${Dialog} title="Set a quota in ${path}" confirm="Save" line=${line} run=${run}>
      <p>At the limit, writes fail. An empty field leaves that limit as it is, and "none" removes it.</p>
      <div class="entry">
        <${Field} label="Applies to" options=${[["", "The whole export"], ["user", "A user"], ["group", "A Unix group"]]} ...${field("kind")} />
        ${kind && html`<${Field} label="ID, or default for each" required pattern="[0-9]+|default" ...${field("id")} />`}
      </div>
      <div class="entry">
        <${Field} label="Size" placeholder="50GiB" pattern="\\s*([1-9].*|none)" ...${field("size")} />
        <${Field} label="Number of files" pattern="[1-9][0-9]*|none" ...${field("files")} />
      </div>
    <//>
  `;
}
