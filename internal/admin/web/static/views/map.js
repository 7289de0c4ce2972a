// The picture of the cluster: a column for each node, and a row for each volume and failover group.

import { html, useContext, useState } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { bytes, command, count, list, number } from "../base/format.js";
import { Act, Actions } from "../parts/dialog.js";
import { Badge, Cluster, Link, Section, nodeState, responds, toneOf, volumeState } from "../parts/parts.js";
import { Scroll, Search, matching, usePages } from "../parts/table.js";
import { addNode, toggleStandby } from "../actions/nodes.js";
import { createVolume, moveGroup, moveVolume } from "../actions/volumes.js";

/**
 * replicaOn returns the tone and the words for a node's part in a volume, or null if it has none.
 */
export function replicaOn(volume, node) {
  const replica = volume.replicas?.find((other) => other.node === node.name);
  if (!replica && !volume.members?.includes(node.name)) return null;
  if (volume.leader === node.name && volume.serving)
    return volume.down ? ["bad", "not reachable"] : ["serving", "serves clients"];
  if (replica?.disk_failed) return ["bad", "disk failed"];
  if (replica ? !replica.active : !responds(node)) return ["bad", "no contact"];
  if (volume.group) return ["idle", "spare"];
  if (node.role === "witness") return replica?.incomplete ? ["warn", "catching up"] : ["idle", "votes"];

  const isDamage = (fault) => fault.node === node.name && ["replica-damaged", "files-gone"].includes(fault.kind);
  if (volume.faults?.some(isDamage)) return ["bad", "damaged"];
  if (!replica || replica.role === "leader") return ["idle", volume.safety === "down" ? "copy, waiting" : "copy"];
  if (replica.full_copy) return ["warn", "rebuilding"];
  // Under load a replica is often a moment behind, which the volume's safety allows for.
  return (replica.in_sync || volume.safety === "safe") && !replica.learner
    ? ["copy", "up-to-date copy"]
    : ["warn", "catching up"];
}

function memberOn(group, node) {
  if (group.node === node.name)
    return group.state === "running" ? ["serving", "runs it"] : [toneOf(group.state), group.state];
  if (!group.nodes?.includes(node.name)) return null;
  if (!responds(node)) return ["bad", "no contact"];
  return group.able?.includes(node.name) ? ["copy", "can take over"] : ["idle", "not ready"];
}

export const Chip = ({ part: [tone, words] }) => html`<span class="chip ${tone}">${words}</span>`;

export const Resources = ({ group }) => html`
  <ol class="chain" aria-label="Resources, in the order in which they start">
    ${group.resources?.map((resource) => html`<li>${resource}</li>`)}
  </ol>
`;

function columnTone(node, lost) {
  if (lost) return "lost";
  return responds(node) ? "" : "bad";
}

const fateTones = { continues: "warn", moves: "warn", stops: "bad" };

/** Row shows one volume or group. `outcome` is its predicted fate without the `lost` nodes. */
function Row({ kind, name, state, detail, below, partOn, nodes, lost, outcome, action }) {
  function shownPart(node) {
    const now = partOn(node);
    if (!now || !outcome) return now;
    if (lost.includes(node.name)) return ["lost", "fails"];
    if (outcome.fate === "stops") return ["idle", "waits"];
    if (!outcome.to?.includes(node.name)) return now;
    return ["next", outcome.to.length > 1 ? "may take over" : "takes over"];
  }
  function cell(node) {
    const part = shownPart(node);
    const content = part ? html`<${Chip} part=${part} />` : html`<span class="hidden">no part</span>`;
    return html`<td class=${columnTone(node, lost.includes(node.name))}>${content}</td>`;
  }

  const note = outcome ? html`<p class="outcome ${fateTones[outcome.fate]}">${name} ${outcome.text}.</p>` : below;
  return html`
    <tr class=${note && "noted"}>
      <th scope="row">
        <span class="subject"><${Link} kind=${kind} name=${name} /> <${Badge} word=${state} /></span>
        <small class="wide">${detail}</small>
      </th>
      ${nodes.map(cell)}
      <td class="wide"><${Act} action=${action} /></td>
    </tr>
    ${note && html`<tr><td class="below" colspan=${nodes.length + 2}>${note}</td></tr>`}
  `;
}

/** nodeDetail says how much clients can still write to the fullest disk that has a volume. */
function nodeDetail(node, volumes) {
  if (node.role === "witness") return "witness: no data";
  const diskNamed = (name = "") => node.disks?.find((disk) => (disk.name ?? "") === name && disk.total_bytes > 0);
  const room = volumes
    .filter((volume) => !volume.group && volume.members?.includes(node.name))
    .map((volume) => [diskNamed(volume.moving_from?.[node.name] ?? volume.disk), volume.space?.reserve_bytes ?? 0])
    .filter(([disk]) => disk)
    .map(([disk, reserve]) => Math.max(disk.free_bytes - reserve, 0));
  if (room.length) return `${bytes(Math.min(...room))} available`;
  return diskNamed() ? `${bytes(diskNamed().free_bytes)} free` : "data node";
}

function NodeHeading({ node, lost, toggle }) {
  const { status } = useContext(Cluster);
  const whatIf = html`
    <button aria-pressed=${lost} aria-label="What if it fails? Node ${node.name}" onClick=${toggle}>
      What if it fails?
    </button>
  `;
  return html`
    <th scope="col" class="node ${columnTone(node, lost)}">
      <span class="subject"><${Link} kind="nodes" name=${node.name} /> <${Badge} ...${nodeState(node)} /></span>
      <small>${nodeDetail(node, status.volumes ?? [])}</small>
      <span class="buttons">
        ${(responds(node) || lost) && whatIf}
        <span class="wide"><${Actions} actions=${[toggleStandby(status, node)]} /></span>
      </span>
    </th>
  `;
}

function ZoneHeadings({ nodes, lost, toggle }) {
  const zones = [...new Set(nodes.map((node) => node.zone))];
  if (!zones.some(Boolean)) return null;

  function heading(zone) {
    const names = nodes.filter((node) => node.zone === zone).map((node) => node.name);
    const isLost = names.every((name) => lost.includes(name));
    const toggleZone = () => toggle(names);
    const whatIf = html` <button aria-pressed=${isLost} onClick=${toggleZone}>What if the zone fails?</button>`;
    return html`
      <th scope="col" colspan=${names.length} class="zone" style=${{ "--span": String(names.length) }}>
        ${zone ? `Zone ${zone}` : "No zone"}
        ${names.length > 1 && whatIf}
      </th>
    `;
  }
  return html`<tr><td />${zones.map(heading)}<td class="wide" /></tr>`;
}

function prediction({ data, error }, lost) {
  if (error) return `No prediction is available: ${error.message}.`;
  if (!data) return "Predicting…";
  const all = [...data.volumes, ...data.groups];
  const named = (fate) => all.filter((outcome) => outcome.fate === fate).map((outcome) => outcome.name);
  const parts = [
    ["stops", "would stop"],
    ["moves", "would move to another node"],
    ["unknown", "cannot be predicted"],
  ]
    .filter(([fate]) => named(fate).length)
    .map(([fate, text]) => `${list(named(fate))} ${text}`);
  return `Without ${list(lost)}: ${parts.join("; ") || "everything would keep running where it is"}.`;
}

function Simulation({ whatIf, lost, onEnd }) {
  const equivalent = html`<code class="wide">${command("explain", "--without", lost.join())}</code>`;
  return html`
    <p class="note simulation">
      <span><b>Simulation; nothing is changed.</b> ${prediction(whatIf, lost)} ${equivalent}</span>
      <button onClick=${onEnd}>End simulation</button>
    </p>
  `;
}

/** firstSteps says what a cluster without volumes lacks. */
function firstSteps(nodes) {
  const volume = "A volume is a replicated file system with an address that clients mount.";
  if (nodes.length >= 3) return `Create the first volume. ${volume}`;
  const missing = nodes.length === 1 ? "two more nodes, or a node and a witness" : "a third node or a witness";
  return `There are no volumes yet. To survive a failure, the cluster also needs ${missing}.`;
}

const legend =
  "Each column is a machine. One node serves a volume's clients, " +
  "and the others keep copies so that they can take over.";

const urgency = (state) => ["bad", "risk", "warn", "plain", "good"].indexOf(toneOf(state));

export function ClusterMap() {
  const { status } = useContext(Cluster);
  const [chosen, setLost] = useState([]);
  const [query, setQuery] = useState("");
  const nodes = [...(status.nodes ?? [])].sort((a, b) => (a.zone ?? "").localeCompare(b.zone ?? ""));
  const lost = chosen.filter((name) => nodes.some((node) => node.name === name));
  const whatIf = usePoll(lost.length > 0 && op.WhatIf.url({ without: lost }), { every: 2 });
  const load = usePoll(op.Top.url({ limit: 1 }), { every: 4 });
  const predicted = whatIf.error ? undefined : whatIf.data;

  function toggle(names) {
    const others = lost.filter((name) => !names.includes(name));
    setLost(names.every((name) => lost.includes(name)) ? others : [...others, ...names]);
  }
  function volumeDetail(volume) {
    if (!volume.serving) return volume.address;
    const known = load.data && !load.error && !load.data.missing?.includes(volume.leader);
    const ops = known && `${number(load.data.volumes?.find((row) => row.volume === volume.name)?.ops)} ops/s`;
    return [
      bytes(volume.used_bytes),
      count(volume.client_count ?? 0, "client"),
      ops,
      volume.group && `on group ${volume.group}`,
    ]
      .filter(Boolean)
      .join(" · ");
  }
  const rows = [
    ...(status.volumes ?? []).map((volume) => ({
      kind: "volumes",
      name: volume.name,
      state: volumeState(volume),
      detail: volumeDetail(volume),
      partOn: (node) => replicaOn(volume, node),
      outcome: predicted?.volumes.find((outcome) => outcome.name === volume.name),
      action: moveVolume(status, volume),
    })),
    ...(status.groups ?? []).map((group) => ({
      kind: "groups",
      name: group.name,
      state: group.state,
      detail: "failover group",
      partOn: (node) => memberOn(group, node),
      outcome: predicted?.groups.find((outcome) => outcome.name === group.name),
      action: moveGroup(group),
      below: html`<${Resources} group=${group} />`,
    })),
  ];
  const rank = (row) =>
    row.outcome
      ? ["stops", "unknown", "moves", "continues", "unaffected"].indexOf(row.outcome.fate)
      : urgency(row.state);
  const [shown, more] = usePages(
    matching(rows, query, (row) => [row.name, row.state]).toSorted((a, b) => rank(a) - rank(b)),
    12,
  );

  const heading = (node) => html`
    <${NodeHeading} key=${node.name} node=${node} lost=${lost.includes(node.name)}
      toggle=${() => toggle([node.name])} />
  `;
  const tools = html`
    ${(rows.length > 12 || query) && html`<${Search} label="Find a volume" value=${query} onInput=${setQuery} />`}
    ${rows.length === 0 && html`<${Act} action=${addNode(status)} />`}
    <${Act} primary=${rows.length === 0} action=${createVolume(status)} />
  `;
  return html`
    <${Section} title="Nodes and volumes" tools=${tools}>
      <div role="status">
        ${lost.length > 0 && html`<${Simulation} whatIf=${whatIf} lost=${lost} onEnd=${() => setLost([])} />`}
      </div>
      <${Scroll} label="Each node's part in each volume">
        <table class="map" style=${{ "--nodes": String(nodes.length) }}>
          <thead>
            <${ZoneHeadings} nodes=${nodes} lost=${lost} toggle=${toggle} />
            <tr><td />${nodes.map(heading)}<td class="wide" /></tr>
          </thead>
          <tbody>
            ${shown.map((row) => html`<${Row} key=${row.name} ...${row} nodes=${nodes} lost=${lost} />`)}
          </tbody>
        </table>
      <//>
      ${more}
      <p class="muted legend">${rows.length === 0 ? firstSteps(nodes) : legend}</p>
    <//>
  `;
}
