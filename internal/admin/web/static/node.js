// The view of one node.

import { html, useContext } from "./lib.js";
import { bytes, duration, list, time } from "./format.js";
import { Badge, Bar, Cluster, Facts, NotFound, Section, Table, nodeState } from "./parts.js";
import { StandbyButton } from "./actions.js";
import { Events } from "./events.js";
import { Alerts } from "./verdict.js";

const diskColumns = [
  ["Disk", (d) => d.name ?? "(default)"],
  ["Directory", (d) => d.path],
  ["Encrypted", (d) => d.encrypted],
  [
    "Space",
    (d) =>
      d.failed
        ? html`<${Badge} word="failed" tone="bad" />`
        : html`${bytes(d.total_bytes - d.free_bytes)} used, ${bytes(d.free_bytes)} free<${Bar} fraction=${1 - d.free_bytes / d.total_bytes} />`,
    "grow",
  ],
];

const withFastPart = (d) => (d.fast ? [d, { ...d.fast, name: `${d.name ?? "(default)"}, fast part` }] : [d]);

const moveColumns = [
  ["Volume", (m) => m.volume],
  ["To", (m) => m.to],
  [
    "Progress",
    (m) => m.problem ?? (m.total_bytes ? html`${bytes(m.done_bytes)} of ${bytes(m.total_bytes)}<${Bar} fraction=${m.done_bytes / m.total_bytes} />` : "not begun yet"),
    "grow",
  ],
];

const resourceNames = { cpu: "CPU", memory: "memory", disk: "disk speed", network: "network speed" };

function resourceFacts({ scarce, evidence, cpu, memory, disk, network }) {
  const limit = cpu.limit ? `, throttled ${cpu.throttled_percent} % at ${+cpu.limit.toFixed(2)} CPUs` : "";
  return [
    ["Short of", scarce ? `${resourceNames[scarce]}: ${evidence}` : "nothing"],
    ["CPU", `stalled ${cpu.stalled_percent} %${limit}, clients queued ${cpu.queued_percent} %, steal time ${cpu.steal_percent} %, pressure ${cpu.pressure_percent} %`],
    ["Memory", `${bytes(memory.used_bytes)} of ${bytes(memory.limit_bytes)} used, pressure ${memory.pressure_percent} %`],
    ["Disk", `${duration(disk.flush_ns)} per flush, busy ${disk.busy_percent} %, pressure ${disk.pressure_percent} %`],
    ["Network", network.round_trip_ns > 0 && `${duration(network.round_trip_ns)} per round trip, ${network.loss_percent} % lost`],
  ];
}

export function NodeView({ name }) {
  const { status } = useContext(Cluster);
  const n = status.nodes?.find((n) => n.name === name);
  if (!n) return html`<${NotFound} kind="node" name=${name} />`;
  const serves = [...(status.volumes ?? []).filter((v) => v.leader === name && v.serving), ...(status.groups ?? []).filter((g) => g.node === name)];
  const moves = n.disks?.flatMap((d) => d.moves ?? []) ?? [];
  const facts = [
    ["Role", n.role === "witness" ? "witness: it votes, but holds no data" : "data node"],
    ["Serves", list(serves.map((x) => x.name), 20) || "nothing"],
    ["Zone", n.zone],
    ["Address", n.peer],
    ["Release", n.release],
    ["Started", n.started && time(n.started)],
  ];
  return html`
    <div class="heading">
      <h1>Node ${name}</h1>
      <span class="grow"><${Badge} ...${nodeState(n)} /></span>
      <div class="tools"><${StandbyButton} node=${n} /></div>
    </div>
    <${Alerts} alerts=${status.alerts?.filter((a) => a.node === name)} />
    <div class="columns">
      <${Section} title="Machine"><${Facts} facts=${facts} /><//>
      ${n.disks && html`<${Section} title="Disks"><${Table} label="List of disks" columns=${diskColumns} rows=${n.disks.flatMap(withFastPart)} /><//>`}
    </div>
    ${moves.length > 0 && html`<${Section} title="Moves to other disks"><${Table} label="List of moves" columns=${moveColumns} rows=${moves} /><//>`}
    ${n.resources && html`<${Section} title="Resources in the last 20 seconds"><${Facts} facts=${resourceFacts(n.resources)} /><//>`}
    <${Events} about=${(e) => e.node === name} />
  `;
}
