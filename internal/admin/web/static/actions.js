// The dialogs that change the cluster. Each says what it will do, and shows the equivalent command.

import { html, useContext, useEffect, useId, useLayoutEffect, useRef, useState } from "./lib.js";
import { call, signals, url } from "./api.js";
import { command, count, duration, list, number, visible } from "./format.js";
import { Cluster, Command, Name, Prose, isolated, responds } from "./parts.js";

/** Act is a button that opens a dialog. `about` completes its label for screen readers. */
export function Act({ label, about = "", dialog }) {
  const { status, session, old, open } = useContext(Cluster);
  if (session.role !== "administrator") return null;
  return html`<button aria-label=${`${label} ${visible(about)}`.trim()} disabled=${old || isolated(status)} onClick=${() => open(dialog)}>${label}</button>`;
}

/** Dialog calls `run` once the user confirms. `run` returns the sentences that report the result. */
export function Dialog({ title, line, confirm, danger, run, children }) {
  const { open } = useContext(Cluster);
  const [state, setState] = useState({});
  const [element, closer, id] = [useRef(), useRef(), useId()];
  useLayoutEffect(() => element.current.showModal(), []);
  useEffect(() => void (state.done && closer.current.focus()), [state.done]);
  async function submit(event) {
    event.preventDefault();
    if (state.busy) return;
    setState({ busy: true });
    try {
      setState({ done: await run() });
    } catch (error) {
      setState({ error: error.status === 0 ? "the connection was lost, so it is not known whether this took effect: see the events" : error.message });
    }
    signals.dispatchEvent(new Event("changed"));
  }
  return html`
    <dialog ref=${element} aria-labelledby=${id} onClose=${() => open(null)}>
      <form onSubmit=${submit}>
        <h2 id=${id}>${title}</h2>
        ${!state.done &&
        html`
          <fieldset disabled=${state.busy}>${children}</fieldset>
          <p class="muted">The same from a shell:</p>
          <${Command} text=${line} />
        `}
        <div role="status">
          ${state.busy && html`<p class="note">Working… Closing this dialog does not stop it.</p>`}
          ${state.error && html`<p class="note bad"><span><${Prose} text=${state.error} /></span></p>`}
          ${state.done && html`<div class="note good result">${state.done.map((text) => html`<p><${Prose} text=${text} /></p>`)}</div>`}
        </div>
        <div class="buttons">
          <button type="button" ref=${closer} onClick=${() => element.current.close()}>${state.done || state.busy ? "Close" : "Cancel"}</button>
          ${!state.done && html`<button class=${danger ? "danger" : "primary"} aria-disabled=${state.busy}>${confirm}</button>`}
        </div>
      </form>
    </dialog>
  `;
}

export function Field({ label, hint, value, onInput, options, ...rest }) {
  const id = useId();
  const report = (e) => onInput(e.target.value);
  const props = { id, value, onInput: report, onChange: report, "aria-describedby": hint && id + "-hint", ...rest };
  return html`
    <div class="field">
      <label for=${id}>${label}</label>
      ${options
        ? html`<select ...${props}>${options.map(([key, text]) => html`<option value=${key}>${text}</option>`)}</select>`
        : html`<input autocapitalize="none" spellcheck=${false} ...${props} />`}
      ${hint && html`<small id="${id}-hint">${hint}</small>`}
    </div>
  `;
}

/** useFields returns a form's values, and a function that returns the props of one Field. */
export function useFields(initial) {
  const [values, setValues] = useState(initial);
  return [values, (name) => ({ name, value: values[name], onInput: (value) => setValues((old) => ({ ...old, [name]: value })) })];
}

export const warnings = (change) => (change.warnings ?? []).map((text) => `warning: ${text}`);

/** targets lists the nodes to which a volume or group could move, for a Field. */
function targets(volume, group) {
  const others = group
    ? (group.nodes ?? []).filter((n) => n !== group.node).map((n) => [n, group.able?.includes(n) ? n : `${n} (not ready)`])
    : (volume.replicas ?? [])
        .filter((r) => !r.witness && r.node !== volume.leader)
        .map((r) => [r.node, r.reasons?.length ? `${r.node} (${r.reasons[0].text})` : r.node]);
  return [["", "The best node"], ...others];
}

function useGroupOf(volume, group) {
  const { status } = useContext(Cluster);
  return group ?? status.groups?.find((g) => g.name === volume.group);
}

const pauseOf = (group) =>
  group
    ? `Failover group ${group.name} stops, with everything on it, and then starts on the other node. Clients wait for as long as that takes.`
    : "Clients pause, usually for well under a second, and keep their open files and locks.";

export function Move({ volume, group }) {
  const [{ to }, field] = useFields({ to: "" });
  const { name } = volume ?? group;
  const holder = useGroupOf(volume, group);
  const from = volume ? volume.leader : group.node;
  async function run() {
    if (group) return [`group ${name} is running on node ${(await call("POST", url`/v1/groups/${name}/move`, { to })).node}`];
    const moved = await call("POST", url`/v1/volumes/${name}/move`, { to });
    return [`volume ${name} moved from node ${moved.from} to node ${moved.to} in ${duration(moved.seconds * 1e9)}`];
  }
  return html`
    <${Dialog} title="Move ${name}" confirm="Move" line=${command("move", name, to && ["--to", to])} run=${run}>
      <p>${from ? `Node ${from} hands ${name} over to another node. ${pauseOf(holder)}` : `No node is serving ${name}, so a move will probably be refused.`}</p>
      <${Field} label="Move to" options=${targets(volume, holder)} ...${field("to")} />
    <//>
  `;
}

export function Drill({ volume: v }) {
  const { status } = useContext(Cluster);
  const [{ to, back, path }, field] = useFields({ to: "", back: "yes", path: "" });
  const group = useGroupOf(v);
  async function run() {
    const result = await call("POST", url`/v1/volumes/${v.name}/drill`, { to, back: !!back, export: path });
    if (result.failures) throw new Error(`the drill failed: ${result.failures.join("; ")}`);
    return [
      ...result.outages.map((o) => `from node ${o.from} to node ${o.to}, the client waited ${duration(o.outage_ms * 1e6)}`),
      `nothing was lost: ${number(result.writes)} writes were acknowledged and checked, and the lock was held throughout`,
    ];
  }
  const line = command("drill", v.name, to && ["--to", to], back && "--back", path && ["--export", path]);
  return html`
    <${Dialog} title="Run a drill on ${v.name}" confirm="Run the drill" line=${line} run=${run}>
      <p>
        Node ${status.node} writes to a small file and holds a lock while the volume moves. It then checks both, reports
        how long it waited, and removes the file. The export must allow that node to write.
      </p>
      <p><b>This is a real move.</b> ${pauseOf(group)}</p>
      <${Field} label="Move to" options=${targets(v, group)} ...${field("to")} />
      <${Field} label="Afterward" options=${[["yes", "Move back"], ["", "Stay there"]]} ...${field("back")} />
      ${v.exports.length > 1 && html`<${Field} label="Write to" options=${[["", "The first export"], ...v.exports.map((p) => [p, p])]} ...${field("path")} />`}
    <//>
  `;
}

function Standby({ node: { name } }) {
  const { status } = useContext(Cluster);
  const volumes = status.volumes?.filter((v) => v.leader === name) ?? [];
  const groups = status.groups?.filter((g) => g.node === name) ?? [];
  const names = (all) => list(all.map((x) => x.name));
  async function run() {
    await call("POST", url`/v1/nodes/${name}/standby`, {});
    return [`node ${name} is in standby and can be stopped`];
  }
  return html`
    <${Dialog} title="Put node ${name} into standby" confirm="Standby" line=${command("standby", name)} run=${run}>
      <p>The node hands over everything that it serves, so that you can stop it. It keeps its copies up to date for as long as it runs.</p>
      <p>${volumes.length + groups.length ? `This moves ${names([...volumes, ...groups])}, whose clients pause.` : "Nothing has to move."}</p>
      ${groups.length > 0 && html`<p class="note warn">Each failover group (${names(groups)}) stops, and then starts on another node.</p>`}
      <p>The cluster refuses if anything could not continue without this node.</p>
    <//>
  `;
}

function Resume({ node: { name } }) {
  async function run() {
    await call("POST", url`/v1/nodes/${name}/resume`, {});
    return [`node ${name} is no longer in standby`];
  }
  return html`
    <${Dialog} title="End the standby of node ${name}" confirm="End standby" line=${command("unstandby", name)} run=${run}>
      <p>The node may serve again. Volumes and groups move back to it only if they prefer it and have automatic failback.</p>
    <//>
  `;
}

export function StandbyButton({ node }) {
  if (node.standby) return html`<${Act} label="End standby" about="of node ${node.name}" dialog=${html`<${Resume} node=${node} />`} />`;
  return responds(node) && html`<${Act} label="Put in standby" about="node ${node.name}" dialog=${html`<${Standby} node=${node} />`} />`;
}

export function Retry({ group: { name } }) {
  async function run() {
    await call("POST", url`/v1/groups/${name}/retry`, {});
    return [`the failures of group ${name} are forgotten`];
  }
  return html`
    <${Dialog} title="Retry ${name}" confirm="Retry" line=${command("group", "retry", name)} run=${run}>
      <p>The nodes on which the group has failed become eligible again. Fix the cause first.</p>
    <//>
  `;
}

export function TestAlert({ channels }) {
  async function run() {
    const deliveries = await call("POST", "/v1/alerts/test", {});
    const failed = deliveries.filter((d) => d.error).map((d) => `from node ${d.node} to ${d.channel}: ${d.error}`);
    if (failed.length) throw new Error(`the test failed ${failed.join("; ")}`);
    return [`sent ${count(deliveries.length, "message")}`];
  }
  return html`
    <${Dialog} title="Test the notifications" confirm="Send" line=${command("alert", "test")} run=${run}>
      <p>Every data node sends a test message to ${list(channels, 20)}, because any of them may have to report a failure.</p>
    <//>
  `;
}

/** Upgrade is the notice of an upgrade that is not final. `behind` lists the nodes that it lacks. */
export function Upgrade({ behind }) {
  async function run() {
    const done = await call("POST", "/v1/upgrade/finalize", {});
    return [`the upgrade is final: cluster version ${done.cluster_version}`];
  }
  const dialog = html`
    <${Dialog} title="Finalize the upgrade" confirm="Finalize" danger line=${command("node", "finalize-upgrade")} run=${run}>
      <p class="note warn">After this, no node can return to the previous release.</p>
    <//>
  `;
  return html`
    <p class="note">
      <span><b>The upgrade is not final,</b> and can be undone. ${behind && `Not upgraded: ${list(behind, 9)}.`}</span>
      ${!behind && html`<${Act} label="Finalize" about="the upgrade" dialog=${dialog} />`}
    </p>
  `;
}

export function Release({ volume, client: c }) {
  async function run() {
    const released = await call("POST", url`/v1/volumes/${volume}/release`, { client: c.id });
    return [`released ${count(released.length, "client")} at ${c.address}`];
  }
  return html`
    <${Dialog} title="Release a client" confirm="Release" danger line=${command("clients", "release", volume, c.id)} run=${run}>
      <p>Client <${Name} text=${c.owner} /> at ${c.address} loses its ${count(c.opens, "open file")} and ${count(c.locks, "lock")} in volume ${volume}.</p>
      <p class="note warn">
        Do this only if the machine is permanently gone. If it is still running, its programs lose their locks without
        warning and may overwrite other clients' data.
      </p>
    <//>
  `;
}

/** ClientList edits an export's client list, whose entries have their options as one string. */
function ClientList({ clients, onInput }) {
  const edit = (i, key) => ({ value: clients[i][key], onInput: (value) => onInput(clients.map((c, k) => (k === i ? { ...c, [key]: value } : c))) });
  return html`
    ${clients.map(
      (_, i) => html`
        <div class="entry">
          <${Field} label="Client ${i + 1}" name="match" placeholder="10.0.0.0/24" required ...${edit(i, "match")} />
          <${Field} label="Options ${i + 1}" name="options" ...${edit(i, "options")} />
          ${clients.length > 1 && html`<button type="button" aria-label="Remove client ${i + 1}" onClick=${() => onInput(clients.filter((_, k) => k !== i))}>Remove</button>`}
        </div>
      `,
    )}
    <p>
      <button type="button" onClick=${() => onInput([...clients, newClient])}>Add a client</button>
      <small> An address, a network, a host name or *. Options are as in exports(5), such as rw or ro,no_root_squash.</small>
    </p>
  `;
}

const newClient = { match: "", options: "rw" };
const clientSpec = (c) => ({ match: c.match.trim(), options: c.options.split(/[\s,]+/).filter(Boolean) });
export const clientText = ({ match, options }) => (options?.length ? `${match}:${options.join()}` : match);
const clientFlags = (clients) => clients.map((c) => ["--client", clientText(clientSpec(c)) || "CLIENT"]);

const newExport = { path: "", clients: [newClient], uid: "0", gid: "0", mode: "0755", refer: "" };
const exportSpec = (f) => ({ path: f.path.trim(), clients: f.clients.map(clientSpec), uid: Number(f.uid), gid: Number(f.gid), mode: f.mode, refer: f.refer.trim() || undefined });
const exportFlags = (f) => [...clientFlags(f.clients), ...["uid", "gid", "mode", "refer"].map((key) => f[key] !== newExport[key] && [`--${key}`, f[key]])];

const ExportFields = ({ field }) => html`
  <${Field} label="Path of the export" placeholder="/data" required ...${field("path")} />
  <${ClientList} clients=${field("clients").value} onInput=${field("clients").onInput} />
  <div class="entry">
    <${Field} label="Owner (UID)" required inputmode="numeric" pattern="[0-9]+" ...${field("uid")} />
    <${Field} label="Group (GID)" required inputmode="numeric" pattern="[0-9]+" ...${field("gid")} />
    <${Field} label="Mode" required inputmode="numeric" pattern="[0-7]{3,4}" ...${field("mode")} />
  </div>
  <p><small>These apply if the directory is new. Root is mapped to an unprivileged user by default, so choose an owner, or the mode 1777.</small></p>
`;

export function CreateVolume() {
  const { status } = useContext(Cluster);
  const dataNodes = status.nodes.filter((n) => n.role === "data").length;
  const [f, field] = useFields({ name: "", address: "", copies: String(Math.min(dataNodes, 3)), size: "", durability: "disk", encryption: "optional", ...newExport });
  const [name, address, size] = [f.name.trim(), f.address.trim(), f.size.trim()];
  const durability = f.durability === "disk" ? undefined : f.durability;
  const encryption = f.encryption === "optional" ? undefined : f.encryption;
  const fixed = /^([\d.]+|\[.*\]):\d+$/.test(address);
  async function run() {
    const where = fixed ? { address: { kind: "listen" }, listen: address } : { address: { kind: "ip", ip: address } };
    const spec = { name, copies: Number(f.copies), size: size || undefined, durability, encryption, exports: [exportSpec(f)], ...where };
    const change = await call("POST", "/v1/volumes", { spec });
    const volume = await call("GET", url`/v1/volumes/${name}?wait`).catch((error) => {
      throw new Error(`volume ${name} was created, but is not known to be served: ${error.message}`);
    });
    return [`volume ${name} is served by node ${volume.status.leader}`, `on a client, run \`${volume.mounts[0]}\` as root`, ...warnings(change)];
  }
  const line = command(
    "volume", "create", name || "NAME", fixed ? "--listen" : "--address", address || "IP/LENGTH", "--copies", f.copies,
    size && ["--size", size], durability && ["--durability", durability], encryption && ["--encryption", encryption],
    "--export", f.path.trim() || "PATH", exportFlags(f),
  );
  return html`
    <${Dialog} title="Create a volume" confirm="Create" line=${line} run=${run}>
      <p>This creates an empty file system with an address of its own, and exports one directory. Other volumes are not affected.</p>
      <div class="entry">
        <${Field} label="Name" required ...${field("name")} />
        <${Field} label="Copies" options=${["1", "2", "3", "5"].map((n) => [n, n])} ...${field("copies")} />
        <${Field} label="Limit (optional)" placeholder="500GiB" ...${field("size")} />
      </div>
      <${Field} label="Address" placeholder="10.0.0.50/24" required ...${field("address")}
        hint="An unused address in the clients' network, such as 10.0.0.50/24, which moves with the volume. For a trial on one machine, use 127.0.0.1:20490." />
      <${Field} label="Durability" options=${["disk", "memory"].map((d) => [d, d])} ...${field("durability")}
        hint="Memory is faster, but the last moments of acknowledged writes can be lost if most copies lose power at once." />
      <${Field} label="Encryption" options=${["optional", "required"].map((e) => [e, e])} ...${field("encryption")}
        hint="With required, only nodes whose disks are known to be encrypted get a copy." />
      <${ExportFields} field=${field} />
    <//>
  `;
}

export function AddExport({ volume }) {
  const [f, field] = useFields(newExport);
  async function run() {
    const change = await call("POST", url`/v1/volumes/${volume}/exports`, exportSpec(f));
    return [`volume ${volume} exports ${f.path}`, ...warnings(change)];
  }
  return html`
    <${Dialog} title="Add an export to ${volume}" confirm="Export" line=${command("export", "add", volume, f.path.trim() || "PATH", exportFlags(f))} run=${run}>
      <p>The listed clients can mount this directory and everything below it. It is created if necessary.</p>
      <${ExportFields} field=${field} />
      <${Field} label="Refers to (optional)" placeholder="homes:/home" ...${field("refer")} hint="NFSv4 clients are sent to VOLUME:PATH, or to PATH@HOST on another server." />
    <//>
  `;
}

export function EditExport({ volume, exported: e }) {
  const [clients, setClients] = useState((e.clients ?? []).map((c) => ({ match: c.match, options: c.options?.join() ?? "" })));
  const removed = (e.clients ?? []).map((c) => c.match).filter((match) => !clients.some((c) => c.match.trim() === match));
  async function run() {
    const config = await call("GET", "/v1/config");
    const spec = config.spec.volumes.find((v) => v.name === volume);
    const now = spec?.exports.find((x) => x.path === e.path);
    if (JSON.stringify(now) !== JSON.stringify(e)) throw new Error("the export has changed since you opened this dialog: cancel, and edit it again");
    now.clients = clients.map(clientSpec);
    const change = await call("PUT", url`/v1/volumes/${volume}`, { spec, base: config.revision });
    return [change.changes ? `the client list of ${e.path} was changed` : "nothing was changed", ...warnings(change)];
  }
  return html`
    <${Dialog} title="Edit the export ${e.path}" confirm="Save" line=${command("export", "set", volume, e.path, clientFlags(clients))} run=${run}>
      <p>This replaces the client list. The change applies immediately, even to existing mounts.</p>
      <${ClientList} clients=${clients} onInput=${setClients} />
      ${removed.length > 0 && html`<p class="note warn">Clients that only ${list(removed)} admitted will get errors.</p>`}
    <//>
  `;
}

export function RemoveExport({ volume, path }) {
  async function run() {
    const change = await call("DELETE", url`/v1/volumes/${volume}/exports?path=${path}`);
    return [`volume ${volume} no longer exports ${path}`, ...warnings(change)];
  }
  return html`
    <${Dialog} title="Remove the export ${path}" confirm="Remove" danger line=${command("export", "remove", volume, path)} run=${run}>
      <p>Clients that have mounted it get errors immediately. Its files stay in the volume, and return if you export the path again.</p>
    <//>
  `;
}
