// The view of one volume.

import { html, useContext, useState } from "./lib.js";
import { url, usePoll } from "./api.js";
import { bytes, count, duration, number, rate, time } from "./format.js";
import { Badge, Bar, Cluster, Command, Facts, Link, Name, NotFound, Polled, Search, Section, Table, matches, usePages, volumeState } from "./parts.js";
import { Act, AddExport, Drill, EditExport, Move, Release, RemoveExport, clientText } from "./actions.js";
import { Audit } from "./audit.js";
import { Chart } from "./chart.js";
import { ClientLimits, Datasets, ExportSettings, settingsText } from "./datasets.js";
import { Events } from "./events.js";
import { Failovers, useFailovers } from "./failovers.js";
import { Top } from "./load.js";
import { Offsite } from "./offsite.js";
import { Predecessor } from "./predecessor.js";
import { Chip, replicaOn } from "./map.js";
import { Alerts } from "./verdict.js";

// Lists of clients and locks can have tens of thousands of entries.
const slowly = { timeout: 15000 };

function Charts({ name, failovers }) {
  const { status } = useContext(Cluster);
  const poll = usePoll(url`/v1/volumes/${name}/history`, 5);
  function show(history) {
    // A young volume would leave most of the hour empty.
    const now = Date.parse(status.time) / 1000;
    const first = history.points?.length ? Date.parse(history.points[0].time) / 1000 : now;
    const shared = { history, range: [Math.max(now - 3600, Math.min(first, now - 180)), now], marks: failovers.map((f) => Date.parse(f.time) / 1000) };
    return html`
      <div class="charts">
        <${Chart} ...${shared} title="Throughput" format=${rate} binary series=${[{ key: "read_bytes", label: "read" }, { key: "written_bytes", label: "written" }]} />
        <${Chart} ...${shared} title="Operations" format=${(n) => `${number(n)}/s`} series=${[{ key: "ops", label: "all" }]} />
        <${Chart} ...${shared} title="Latency" format=${duration} series=${[{ key: "latency_ns", label: "mean" }]} />
      </div>
    `;
  }
  return html`
    <${Section} title="Load in the last hour" tools=${html`<span class="key mark">failover or move</span>`}>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}

function Space({ volume: v }) {
  const { space } = v;
  const tone = (fraction) => (fraction > 0.9 ? "bad" : "");
  const disk = 1 - space.free_bytes / space.total_bytes;
  const fast = space.fast && 1 - space.fast.free_bytes / space.fast.total_bytes;
  const facts = [
    ["Stored", v.serving && html`
      ${bytes(v.used_bytes)}${v.size_bytes ? ` of ${bytes(v.size_bytes)}` : ", no limit"}
      ${v.size_bytes && html`<${Bar} fraction=${v.used_bytes / v.size_bytes} tone=${tone(v.used_bytes / v.size_bytes)} />`}
    `],
    ["In snapshots", v.datasets?.snapshots > 0 && `${bytes(v.datasets.snapshot_bytes)}, held by ${count(v.datasets.snapshots, "snapshot")}`],
    ["Fullest disk", space.total_bytes > 0 && html`
      ${Math.round(disk * 100)} % used, ${bytes(space.free_bytes)} free${space.node && ` on node ${space.node}`}
      <${Bar} fraction=${disk} tone=${space.full && !space.fast?.low ? "bad" : tone(disk)} />
    `],
    ["Fullest fast part", space.fast && html`
      ${Math.round(fast * 100)} % used, ${bytes(space.fast.free_bytes)} free on node ${space.fast.node}
      <${Bar} fraction=${fast} tone=${space.fast.low ? "bad" : tone(fast)} />
    `],
    ["Addresses", v.addresses?.map((a) => html`<div>${a.address}${a.problem && `: ${a.problem}`}</div>`)],
    ["Storage", v.group && html`failover group <${Link} kind="groups" name=${v.group} />`],
    ["Placement", v.placement],
    ["Failover", v.timing_lengthened && `would begin only after ${duration(v.election_timeout_ns)}, because nodes were recently slow`],
    ["Comparison", v.check && v.check + timeLeft(v.check_remaining_seconds)],
  ];
  return html`<${Section} title="Space and addresses"><${Facts} facts=${facts} /><//>`;
}

function timeLeft(seconds) {
  return seconds ? `, ${duration(seconds * 1e9)} left` : "";
}

function progressOf(r) {
  if (!r?.full_copy) return r?.behind_ns > 1e9 && html`<small>${duration(r.behind_ns)} behind</small>`;
  const [sent, missing] = [r.sent_bytes ?? 0, r.missing_bytes ?? 0];
  const parts = [`${bytes(sent)} so far`, missing && `${bytes(missing)} to go`, r.bytes_per_second && rate(r.bytes_per_second), r.remaining_seconds && `${duration(r.remaining_seconds * 1e9)} left`];
  if (r.metadata_remaining_seconds) parts.push(`${duration(r.metadata_remaining_seconds * 1e9)} left for the metadata`);
  return html`<small>${parts.filter(Boolean).join(", ")}</small>${missing > 0 && html`<${Bar} fraction=${sent / (sent + missing)} />`}`;
}

function scrubOf(v, s) {
  if (!s) return "";
  const parts = [s.running && `${bytes(s.read_bytes)} verified so far${timeLeft(s.remaining_seconds)}`, s.finished ? `last finished ${time(s.finished)}` : "none finished yet", s.repaired_bytes && `${bytes(s.repaired_bytes)} repaired`];
  return html`${parts.filter(Boolean).join("; ")}${s.running && html`<${Bar} fraction=${s.read_bytes / v.used_bytes} />`}`;
}

function Copies({ volume: v }) {
  const { status } = useContext(Cluster);
  const on = (all, n) => all?.find((x) => x.node === n.name);
  const columns = [
    ["Node", (n) => html`<${Link} kind="nodes" name=${n.name} />`],
    ["State", (n) => html`<${Chip} part=${replicaOn(v, n)} /> ${progressOf(on(v.replicas, n))}`, "half"],
    ["Encrypted", (n) => on(v.replicas, n)?.encrypted],
    ["Scrub", (n) => scrubOf(v, on(v.scrubs, n)), "half"],
  ];
  return html`
    <${Section} title="Copies">
      <${Table} label="List of copies" columns=${columns} rows=${status.nodes.filter((n) => replicaOn(v, n))} none="No node has a copy yet." />
      ${v.durability && html`<p class="muted">Durability is memory: the last moments of acknowledged writes can be lost if most copies lose power at once.</p>`}
      ${v.losses > 0 && html`<p class="muted">Power failures that may have cost writes so far: ${v.losses}.</p>`}
    <//>
  `;
}

function ExportList({ volume: { spec, mounts }, query }) {
  const all = (spec.exports ?? []).map((e, i) => [e, mounts[i]]);
  const [shown, more] = usePages(all.filter(([e]) => matches(query, e.path)), 10);
  if (all.length === 0) return html`<p class="muted">There are no exports, so clients cannot mount this volume.</p>`;
  return html`
    ${shown.map(
      ([e, mount]) => html`
        <div class="export" key=${e.path}>
          <div class="heading">
            <h3><${Name} text=${e.path} /></h3>
            <span class="muted grow clients">${e.clients?.map(clientText).join("  ·  ")}</span>
            <div class="tools">
              <${Act} label="Edit" about=${e.path} dialog=${html`<${EditExport} volume=${spec.name} exported=${e} />`} />
              <${Act} label="Settings" about=${`of ${e.path}`} dialog=${html`<${ExportSettings} volume=${spec.name} exported=${e} />`} />
              <${Act} label="Remove" about=${e.path} dialog=${html`<${RemoveExport} volume=${spec.name} path=${e.path} />`} />
            </div>
          </div>
          ${settingsText(e) && html`<p class="muted"><${Name} text=${settingsText(e)} /></p>`}
          ${e.claim ? html`<p class="muted">Kubernetes claim <${Name} text=${e.claim.name} /></p>` : html`<${Command} text=${mount} />`}
        </div>
      `,
    )}
    ${more}
  `;
}

function Exports({ volume: v, poll }) {
  const [query, setQuery] = useState("");
  const tools = html`
    ${(v.export_count > 10 || query) && html`<${Search} label="Find an export" value=${query} onInput=${setQuery} />`}
    <${Act} label="Add an export" dialog=${html`<${AddExport} volume=${v.name} />`} />
  `;
  return html`
    <${Section} title="Exports" tools=${tools}>
      <${Polled} poll=${poll}>${(volume) => html`<${ExportList} volume=${volume} query=${query} />`}<//>
    <//>
  `;
}

const activity = (c) => (c.silent_since ? html`<${Badge} word=${`silent since ${time(c.silent_since)}`} tone=${c.v3 ? "plain" : "warn"} />` : "active");

function Clients({ volume: v, poll }) {
  const { session } = useContext(Cluster);
  const [query, setQuery] = useState("");
  const columns = [
    ["Address", (c) => c.address, "nowrap"],
    ["Name", (c) => html`<${Name} text=${c.owner} />`, "grow"],
    ["Opens", (c) => number(c.opens), "number"],
    ["Locks", (c) => number(c.locks), "number"],
    ["State", activity],
    session.role === "administrator" && ["Action", (c) => html`<${Act} label="Release" about=${c.address} dialog=${html`<${Release} volume=${v.name} client=${c} />`} />`],
  ].filter(Boolean);
  function show({ status }) {
    if (!status?.serving) return html`<p class="muted">The clients are unknown while no node is seen to serve the volume.</p>`;
    const rows = (status.clients ?? []).filter((c) => matches(query, c.address, c.owner, c.id, c.silent_since ? "silent" : "active"));
    const none = query ? "No client matches." : "No client holds any state. NFSv3 clients are listed only while they hold locks.";
    return html`<${Table} label="List of clients" columns=${columns} rows=${rows} id=${(c) => c.id} first=${10} none=${none} />`;
  }
  return html`
    <${Section} title=${v.serving ? `Clients (${number(v.client_count)})` : "Clients"} tools=${html`<${Search} label="Find a client" value=${query} onInput=${setQuery} />`}>
      <${ClientLimits} volume=${v.name} limits=${poll.data?.spec.client_limits ?? []} />
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}

function lockText(l) {
  if (l.kind === "share") return `share: access ${l.access}, deny ${l.deny}`;
  const range = l.length ? `${count(l.length, "byte")} at ${number(l.offset)}` : l.offset ? `from byte ${number(l.offset)}` : "whole file";
  return `${l.write ? "write" : "read"} ${l.kind}, ${range}`;
}

/** Locks are fetched only on request, because the node has to search for their files' paths. */
function Locks({ name }) {
  const [wanted, setWanted] = useState(false);
  const [query, setQuery] = useState("");
  const poll = usePoll(wanted ? url`/v1/volumes/${name}/locks` : null, 10, slowly);
  const columns = [
    ["File", (l) => html`<${Name} text=${l.path || `inode ${l.inode}`} />`, "grow"],
    ["Kind", (l) => (l.omitted ? `${lockText(l)} (${l.omitted} more are not listed)` : lockText(l))],
    ["Client", (l) => l.address, "nowrap"],
    ["State", (l) => (l.waits ? html`<${Badge} word=${`waits${l.waits_for_address ? ` for ${l.waits_for_address}` : ""}`} tone="warn" />` : activity(l))],
  ];
  const rows = (all) => (all ?? []).filter((l) => matches(query, l.path, l.address, l.owner, l.kind, l.waits ? "waits" : ""));
  const tools = html`
    ${wanted && html`<${Search} label="Find a lock" value=${query} onInput=${setQuery} />`}
    <button aria-expanded=${wanted} onClick=${() => setWanted(!wanted)}>${wanted ? "Hide locks" : "Show locks"}</button>
  `;
  return html`
    <${Section} title="Locks" tools=${tools}>
      ${wanted &&
      html`
        <${Polled} poll=${poll}>
          ${(all) => html`<${Table} label="List of locks" columns=${columns} rows=${rows(all)} first=${10} none=${query ? "No lock matches." : "No client holds a lock."} />`}
        <//>
      `}
    <//>
  `;
}

export function VolumeView({ name }) {
  const { status } = useContext(Cluster);
  const v = status.volumes?.find((v) => v.name === name);
  const volume = usePoll(v ? url`/v1/volumes/${name}` : null, 5, slowly);
  const failovers = useFailovers(name);
  if (!v) return html`<${NotFound} kind="volume" name=${name} />`;
  return html`
    <div class="heading">
      <h1>Volume ${name}</h1>
      <${Badge} word=${volumeState(v)} />
      <span class="muted grow">${v.serving ? html`served by node <${Link} kind="nodes" name=${v.leader} />` : "not known to be served"}</span>
      <div class="tools">
        <${Act} label="Move" about=${name} dialog=${html`<${Move} volume=${v} />`} />
        <${Act} label="Run a drill" dialog=${html`<${Drill} volume=${v} />`} />
      </div>
    </div>
    <${Alerts} alerts=${status.alerts?.filter((a) => a.volume === name || a.affects?.includes(name) || (v.group && a.group === v.group))} />
    <${Charts} name=${name} failovers=${failovers.data ?? []} />
    <div class="columns"><${Copies} volume=${v} /><${Space} volume=${v} /></div>
    <${Exports} volume=${v} poll=${volume} />
    <${Datasets} volume=${v} />
    <${Offsite} volume=${v} />
    <${Predecessor} volume=${v} />
    <${Top} volume=${name} limit="5" />
    <${Clients} volume=${v} poll=${volume} />
    <${Locks} name=${name} />
    <${Audit} volume=${name} />
    <${Failovers} poll=${failovers} />
    <${Events} about=${(e) => e.volume === name} />
  `;
}
