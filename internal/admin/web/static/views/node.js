// The list of nodes, and the view of one node.

import { html, useContext } from "../base/lib.js";
import { onRequest, op, usePoll } from "../base/api.js";
import { bytes, count, duration, list, time } from "../base/format.js";
import { href } from "../base/route.js";
import { Act, Actions, actionsColumn } from "../parts/dialog.js";
import {
  Badge,
  Cluster,
  DiskSpace,
  Empty,
  Facts,
  Link,
  Marked,
  Name,
  NotFound,
  Polled,
  Section,
  TabbedView,
  Title,
  Used,
  forecastText,
  nodeState,
  responds,
} from "../parts/parts.js";
import { Table } from "../parts/table.js";
import * as actions from "../actions/nodes.js";
import { Events } from "./events.js";
import { Failovers, useFailovers } from "./failovers.js";
import { NodeHistory } from "./history.js";
import { Alerts } from "./verdict.js";

const nodeActions = (status, node) => [
  actions.editNode(status, node),
  actions.toggleStandby(status, node),
  actions.replaceNode(status, node),
  actions.removeNode(status, node),
];

function servedBy(status, { name }, most) {
  const volumes = status.volumes?.filter((volume) => volume.leader === name && volume.serving) ?? [];
  const groups = status.groups?.filter((group) => group.node === name) ?? [];
  return (
    list(
      [...volumes, ...groups].map((served) => served.name),
      most,
    ) || "nothing"
  );
}

function Tokens() {
  const tokens = usePoll(op.Tokens.url(), { every: 5 }).data;
  if (!tokens?.length) return null;

  const columns = [
    { heading: "Token", cell: ({ id }) => id },
    {
      heading: "For",
      cell: ({ role, replaces }) => (replaces ? `the replacement of node ${replaces}` : `a new ${role} node`),
    },
    { heading: "Expires", cell: ({ expires }) => time(expires) },
    actionsColumn(
      ({ id }) => id,
      (token) => [actions.withdrawToken(token)],
    ),
  ];
  return html`
    <${Section} title="Machines that have yet to join">
      <${Table} label="List of tokens" columns=${columns} rows=${tokens} id=${({ id }) => id} />
    <//>
  `;
}

function fullestDisk({ disks = [] }) {
  const freeShare = (disk) => disk.free_bytes / disk.total_bytes;
  const [disk] = disks.filter(({ total_bytes }) => total_bytes > 0).toSorted((a, b) => freeShare(a) - freeShare(b));
  if (disks.some(({ failed }) => failed)) return html`<${Badge} word="a disk has failed" tone="bad" />`;
  return disk && html`<${DiskSpace} disk=${disk} />`;
}

export function Nodes() {
  const { status } = useContext(Cluster);
  const memory = ({ resources }) =>
    resources && html`<${Used} used=${resources.memory.used_bytes} limit=${resources.memory.limit_bytes} />`;
  const columns = [
    { heading: "Node", cell: ({ name, peer }) => html`<${Link} kind="nodes" name=${name} /><small>${peer}</small>` },
    { heading: "State", cell: (node) => html`<${Badge} ...${nodeState(node)} />` },
    { heading: "Zone", cell: ({ zone }) => zone ?? "none" },
    { heading: "Serves", cell: (node) => (node.role === "witness" ? "only votes" : servedBy(status, node, 3)) },
    { heading: "Memory", kind: "number", cell: memory },
    { heading: "Fullest disk", kind: "number", cell: fullestDisk },
    actionsColumn(
      ({ name }) => `node ${name}`,
      (node) => nodeActions(status, node),
    ),
  ];
  const tools = html`<${Act} primary action=${actions.addNode(status)} />`;
  return html`
    <${Section} title=${count(status.nodes.length, "node")} tools=${tools}>
      <${Table} label="List of nodes" columns=${columns} rows=${status.nodes} id=${({ name }) => name}
        none="No nodes are known" />
    <//>
    <${Tokens} />
  `;
}

function Disks({ node }) {
  // Commands know a fast part by its directory.
  const withFastPart = (disk) => {
    const label = disk.name ?? "Data directory";
    const fast = disk.fast && { ...disk.fast, name: disk.fast.path, label: `${label}, fast part`, isFast: true };
    return [{ ...disk, label }, fast].filter(Boolean);
  };
  const actionsOf = ({ name, failed, isFast }) => [
    name && failed && actions.reuseDisk(node.name, name),
    name && failed && actions.replaceDisk(node.name, name),
    name && !isFast && actions.removeDisk(node.name, name),
  ];
  const columns = [
    { heading: "Disk", cell: ({ label, path }) => html`${label}<small><${Name} text=${path} /></small>` },
    { heading: "Encrypted", cell: ({ encrypted }) => encrypted },
    {
      heading: "Used",
      cell: (disk) =>
        disk.failed || disk.state === "hung"
          ? html`<${Badge} word=${disk.state ?? "failed"} />`
          : html`<${DiskSpace} disk=${disk} />`,
    },
    { heading: "Forecast", cell: ({ failed, forecast }) => !failed && forecastText(forecast) },
    actionsColumn(({ name }) => `disk ${name}`, actionsOf),
  ];
  const rows = node.disks?.flatMap(withFastPart) ?? [];
  return html`
    <${Section} title="Disks" tools=${responds(node) && html`<${Act} action=${actions.addDisk(node.name)} />`}>
      <${Table} label="List of disks" columns=${columns} rows=${rows} id=${({ label }) => label}
        none="The disks are unknown" advice="The node has not reported them. Its history shows their last state." />
    <//>
  `;
}

function moveProgress({ problem, done_bytes, total_bytes }) {
  return problem ?? (total_bytes ? `${bytes(done_bytes)} of ${bytes(total_bytes)}` : "not begun yet");
}

const moveColumns = [
  { heading: "Volume", cell: (move) => move.volume },
  { heading: "To", cell: (move) => move.to },
  { heading: "Progress", cell: moveProgress },
];

const resourceNames = { cpu: "CPU", memory: "memory", disk: "disk speed", network: "network speed" };

function resourceFacts({ scarce, evidence, cpu, memory, disk, network }) {
  const shares = (named) =>
    Object.entries(named)
      .filter(([, share]) => share > 0)
      .map(([name, share]) => `${name} ${share} %`);
  const waits = shares({
    stalled: cpu.stalled_percent,
    throttled: cpu.throttled_percent,
    "clients queued": cpu.queued_percent,
    "steal time": cpu.steal_percent,
    pressure: cpu.pressure_percent,
  });
  const used = `${bytes(memory.used_bytes)} of ${bytes(memory.limit_bytes)} used`;
  const roundTrip = [`${duration(network.round_trip_ns)} per round trip`, ...shares({ lost: network.loss_percent })];
  return [
    ["Short of", scarce ? `${resourceNames[scarce]}: ${evidence}` : "nothing"],
    ["CPU", (waits.join(", ") || "no waits") + (cpu.limit ? `; limited to ${+cpu.limit.toFixed(2)} CPUs` : "")],
    ["Memory", [used, ...shares({ pressure: memory.pressure_percent })].join(", ")],
    [
      "Disk",
      [
        `${duration(disk.flush_ns)} per flush`,
        ...shares({ busy: disk.busy_percent, pressure: disk.pressure_percent }),
      ].join(", "),
    ],
    ["Network", network.round_trip_ns > 0 && roundTrip.join(", ")],
  ];
}

function Summary({ node }) {
  const { status } = useContext(Cluster);
  const moves = node.disks?.flatMap((disk) => disk.moves ?? []) ?? [];
  const facts = [
    ["Role", node.role === "witness" ? "witness: it votes, but holds no data" : "data node"],
    ["Serves", servedBy(status, node, 8)],
    ["Zone", node.zone],
    ["Address", node.peer],
    ["Release", node.release],
    ["Started", node.started && time(node.started)],
  ];
  const resources =
    node.resources &&
    html`<${Section} title="In the last 20 seconds"><${Facts} facts=${resourceFacts(node.resources)} /><//>`;
  const movesSection =
    moves.length > 0 &&
    html`
      <${Section} title="Moves to other disks">
        <${Table} label="List of moves" columns=${moveColumns} rows=${moves} />
      <//>
    `;
  return html`
    <${Alerts} alerts=${status.alerts?.filter((alert) => alert.node === node.name)} />
    <div class="columns">
      <${Section} title="Machine"><${Facts} facts=${facts} /><//>
      ${resources}
    </div>
    ${node.role !== "witness" && html`<${Disks} node=${node} />`}
    ${movesSection}
  `;
}

const findingOrder = ["problem", "warning", "pending", "ok", "skipped"];
const findingColumns = [
  { heading: "Check", cell: (finding) => finding.name },
  { heading: "Result", cell: (finding) => html`<${Badge} word=${finding.status} />` },
  {
    heading: "Found",
    kind: "grow",
    cell: ({ found, advice = "" }) => html`<${Marked} text=${found} /><small><${Marked} text=${advice} /></small>`,
  },
];

/** Checks shows what `holdfast doctor` finds. A node checks only its own machine. */
function Checks({ node }) {
  const { status } = useContext(Cluster);
  const isHere = node.name === status.node;
  const poll = usePoll(isHere && op.Doctor.url(), onRequest);
  if (!isHere) {
    const address = node.page + href(["nodes", node.name, "checks"]);
    const link = html`<a href=${address}>Open this view on node ${node.name}</a>`;
    const command = html`Run <code>holdfast doctor</code> on node ${node.name}.`;
    const advice = node.role === "data" && node.page ? link : command;
    return html`<${Empty} title="Each node checks its own machine">${advice}<//>`;
  }

  const rank = (finding) => findingOrder.indexOf(finding.status);
  const worstFirst = (a, b) => rank(a) - rank(b);
  const show = (findings) =>
    html`<${Table} label="List of checks" columns=${findingColumns} rows=${findings.toSorted(worstFirst)} />`;
  return html`<${Section} title="Checks of the machine"><${Polled} poll=${poll}>${show}<//><//>`;
}

function NodeEvents({ node: { name } }) {
  const poll = useFailovers();
  const data = poll.data?.filter(({ from, to }) => from === name || to === name);
  return html`<${Events} about="node ${name}" /><${Failovers} poll=${{ ...poll, data }} />`;
}

const tabs = [
  { key: "", label: "Summary", View: Summary },
  { key: "history", label: "History", View: NodeHistory },
  { key: "events", label: "Events", View: NodeEvents },
  { key: "checks", label: "Checks", View: Checks },
];

export function NodeView({ name, tab }) {
  const { status } = useContext(Cluster);
  const node = status.nodes.find((node) => node.name === name);
  if (!node) return html`<${NotFound} kind="node" name=${name} />`;
  const tools = html`<${Actions} about="node ${name}" shown=${2} actions=${nodeActions(status, node)} />`;
  return html`
    <${Title} text="Node ${name}" tools=${tools}>
      <${Badge} ...${nodeState(node)} />
    <//>
    <${TabbedView} path=${["nodes", name]} tabs=${tabs} tab=${tab} node=${node} />
  `;
}
