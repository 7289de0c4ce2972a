// The picture of the cluster: a column for each node, and a row for each volume and failover group.

import { html, useContext, useState } from "./lib.js";
import { url, usePoll } from "./api.js";
import { bytes, command, count, list, number } from "./format.js";
import { Badge, Cluster, Link, Scroll, Search, Section, matches, nodeState, responds, toneOf, usePages, volumeState } from "./parts.js";
import { Act, CreateVolume, Move, StandbyButton } from "./actions.js";

/** replicaOn returns the tone and the words for a node's part in a volume, or null if it has none. */
export function replicaOn(v, node) {
  const r = v.replicas?.find((r) => r.node === node.name);
  if (!r && !v.members?.includes(node.name)) return null;
  if (v.leader === node.name && v.serving) return v.down ? ["bad", "not reachable"] : ["serving", "serves clients"];
  if (r?.disk_failed) return ["bad", "disk failed"];
  if (r ? !r.active : !responds(node)) return ["bad", "no contact"];
  if (v.group) return ["idle", "spare"];
  if (node.role === "witness") return r?.incomplete ? ["warn", "catching up"] : ["idle", "votes"];
  if (v.faults?.some((f) => f.node === node.name && ["replica-damaged", "files-gone"].includes(f.kind))) return ["bad", "damaged"];
  if (!r || r.role === "leader") return ["idle", v.safety === "down" ? "copy, waiting" : "copy"];
  if (r.full_copy) return ["warn", "rebuilding"];
  // Under load a replica is often a moment behind, which the volume's safety allows for.
  return (r.in_sync || v.safety === "safe") && !r.learner ? ["copy", "up-to-date copy"] : ["warn", "catching up"];
}

function memberOn(g, node) {
  if (g.node === node.name) return g.state === "running" ? ["serving", "runs it"] : [toneOf(g.state), g.state];
  if (!g.nodes?.includes(node.name)) return null;
  if (!responds(node)) return ["bad", "no contact"];
  return g.able?.includes(node.name) ? ["copy", "can take over"] : ["idle", "not ready"];
}

export const Chip = ({ part: [tone, words] }) => html`<span class="chip ${tone}">${words}</span>`;

export const Resources = ({ group }) =>
  html`<ol class="chain" aria-label="Resources, in the order in which they start">${group.resources?.map((r) => html`<li>${r}</li>`)}</ol>`;

const columnTone = (node, lost) => (lost ? "lost" : responds(node) ? "" : "bad");
const fateTones = { continues: "warn", moves: "warn", stops: "bad" };

/** Row shows one volume or group. `outcome` is its predicted fate without the `lost` nodes. */
function Row({ kind, name, state, detail, below, partOn, nodes, lost, outcome, action }) {
  function part(n) {
    const now = partOn(n);
    if (!now || !outcome) return now;
    if (lost.includes(n.name)) return ["lost", "fails"];
    if (outcome.fate === "stops") return ["idle", "waits"];
    return outcome.to?.includes(n.name) ? ["next", outcome.to.length > 1 ? "may take over" : "takes over"] : now;
  }
  const note = outcome ? html`<p class="outcome ${fateTones[outcome.fate]}">${name} ${outcome.text}.</p>` : below;
  return html`
    <tr class=${note && "noted"}>
      <th scope="row">
        <span class="subject"><${Link} kind=${kind} name=${name} /> <${Badge} word=${state} /></span>
        <small class="wide">${detail}</small>
      </th>
      ${nodes.map((n) => {
        const p = part(n);
        return html`<td class=${columnTone(n, lost.includes(n.name))}>${p ? html`<${Chip} part=${p} />` : html`<span class="hidden">no part</span>`}</td>`;
      })}
      <td class="wide">${action}</td>
    </tr>
    ${note && html`<tr><td class="below" colspan=${nodes.length + 2}>${note}</td></tr>`}
  `;
}

function NodeHeading({ node: n, lost, toggle }) {
  const disk = n.disks?.[0];
  return html`
    <th scope="col" class="node ${columnTone(n, lost)}">
      <span class="subject"><${Link} kind="nodes" name=${n.name} /> <${Badge} ...${nodeState(n)} /></span>
      <small>${n.role === "witness" ? "witness: no data" : disk?.total_bytes > 0 ? `${bytes(disk.free_bytes)} free` : "data node"}</small>
      <span class="buttons">
        ${(responds(n) || lost) && html`<button aria-pressed=${lost} aria-label="What if it fails? Node ${n.name}" onClick=${toggle}>What if it fails?</button>`}
        <span class="wide"><${StandbyButton} node=${n} /></span>
      </span>
    </th>
  `;
}

function prediction({ data, error }, lost) {
  if (error) return `No prediction is available: ${error.message}.`;
  if (!data) return "Predicting…";
  const all = [...data.volumes, ...data.groups];
  const named = (fate) => all.filter((o) => o.fate === fate).map((o) => o.name);
  const parts = [["stops", "would stop"], ["moves", "would move to another node"], ["unknown", "cannot be predicted"]]
    .filter(([fate]) => named(fate).length)
    .map(([fate, text]) => `${list(named(fate))} ${text}`);
  return `Without ${list(lost)}: ${parts.join("; ") || "everything would keep running where it is"}.`;
}

const urgency = (state) => ["bad", "risk", "warn", "plain", "good"].indexOf(toneOf(state));

export function ClusterMap() {
  const { status } = useContext(Cluster);
  const [chosen, setLost] = useState([]);
  const [query, setQuery] = useState("");
  const nodes = [...(status.nodes ?? [])].sort((a, b) => (a.zone ?? "").localeCompare(b.zone ?? ""));
  const lost = chosen.filter((name) => nodes.some((n) => n.name === name));
  const whatIf = usePoll(lost.length ? "/v1/what-if?" + lost.map((name) => url`without=${name}`).join("&") : null, 2);
  const load = usePoll("/v1/top?limit=1", 4);
  const predicted = whatIf.error ? undefined : whatIf.data;

  function toggle(names) {
    const others = lost.filter((name) => !names.includes(name));
    setLost(names.every((name) => lost.includes(name)) ? others : [...others, ...names]);
  }
  function volumeDetail(v) {
    if (!v.serving) return v.address;
    const known = load.data && !load.error && !load.data.missing?.includes(v.leader);
    const ops = known && `${number(load.data.volumes?.find((row) => row.volume === v.name)?.ops)} ops/s`;
    return [bytes(v.used_bytes), count(v.client_count ?? 0, "client"), ops, v.group && `on group ${v.group}`].filter(Boolean).join(" · ");
  }
  const move = (props) => html`<${Act} label="Move" about=${(props.volume ?? props.group).name} dialog=${html`<${Move} ...${props} />`} />`;
  const rows = [
    ...(status.volumes ?? []).map((v) => ({
      kind: "volumes", name: v.name, state: volumeState(v), detail: volumeDetail(v), partOn: (n) => replicaOn(v, n),
      outcome: predicted?.volumes.find((o) => o.name === v.name), action: move({ volume: v }),
    })),
    ...(status.groups ?? []).map((g) => ({
      kind: "groups", name: g.name, state: g.state, detail: "failover group", partOn: (n) => memberOn(g, n),
      outcome: predicted?.groups.find((o) => o.name === g.name), action: move({ group: g }), below: html`<${Resources} group=${g} />`,
    })),
  ];
  const rank = (row) => (row.outcome ? ["stops", "unknown", "moves", "continues", "unaffected"].indexOf(row.outcome.fate) : urgency(row.state));
  const [shown, more] = usePages(rows.filter((row) => matches(query, row.name, row.state)).sort((a, b) => rank(a) - rank(b)), 12);
  const zones = [...new Set(nodes.map((n) => n.zone))].map((zone) => [zone, nodes.filter((n) => n.zone === zone).map((n) => n.name)]);

  const tools = html`
    ${(rows.length > 12 || query) && html`<${Search} label="Find a volume" value=${query} onInput=${setQuery} />`}
    <${Act} label="Create a volume" dialog=${html`<${CreateVolume} />`} />
  `;
  return html`
    <${Section} title="Nodes and volumes" tools=${tools}>
      <div role="status">
        ${lost.length > 0 &&
        html`
          <p class="note simulation">
            <span><b>Simulation; nothing is changed.</b> ${prediction(whatIf, lost)} <code class="wide">${command("explain", "--without", lost.join())}</code></span>
            <button onClick=${() => setLost([])}>End simulation</button>
          </p>
        `}
      </div>
      <${Scroll} label="Each node's part in each volume">
        <table class="map" style=${{ "--nodes": String(nodes.length) }}>
          <thead>
            ${zones.some(([zone]) => zone) &&
            html`
              <tr>
                <td />
                ${zones.map(
                  ([zone, names]) => html`
                    <th scope="col" colspan=${names.length} class="zone" style=${{ "--span": String(names.length) }}>
                      ${zone ? `Zone ${zone}` : "No zone"}
                      ${names.length > 1 && html` <button aria-pressed=${names.every((name) => lost.includes(name))} onClick=${() => toggle(names)}>What if the zone fails?</button>`}
                    </th>
                  `,
                )}
                <td class="wide" />
              </tr>
            `}
            <tr>
              <td />
              ${nodes.map((n) => html`<${NodeHeading} key=${n.name} node=${n} lost=${lost.includes(n.name)} toggle=${() => toggle([n.name])} />`)}
              <td class="wide" />
            </tr>
          </thead>
          <tbody>
            ${shown.map((row) => html`<${Row} key=${row.name} ...${row} nodes=${nodes} lost=${lost} />`)}
          </tbody>
        </table>
      <//>
      ${more}
      <p class="muted legend">
        ${rows.length === 0
          ? "There are no volumes yet."
          : "Each column is a machine. One node serves a volume's clients, and the others keep copies so that they can take over."}
      </p>
    <//>
  `;
}
