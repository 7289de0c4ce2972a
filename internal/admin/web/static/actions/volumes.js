// The actions on volumes and failover groups.

import { op, schemas } from "../base/api.js";
import { byTopic, fieldOf, noFlag, same } from "../base/fields.js";
import { bytes, count, duration, list, number } from "../base/format.js";
import { editing, inGroup, inVolume, modifying } from "./edit.js";
import { exportFields, mountAdvice, newExport, pathField, unwritableWarning } from "./exports.js";
import { addressField, failbackLayout, shownElsewhere, volumeFields } from "./settings.js";

const hasPort = (address) => /^([\d.]+|\[.*\]):\d+$/.test(address);

export function createVolume(status) {
  const dataNodes = status.nodes.filter((node) => node.role === "data").length;

  function send({ address, agent, exports, force, ...settings }, { dryRun }) {
    const [name, ...parameters] = agent?.split(/\s+/) ?? [];
    const publisher = agent && { agent: name, with: parameters };
    const place = hasPort(address)
      ? { address: { kind: "listen", ...publisher }, listen: address }
      : { address: { kind: agent ? "agent" : "ip", ip: address, ...publisher } };
    return op.CreateVolume.call({ spec: { ...settings, ...place, exports: [exports] }, force, dry_run: dryRun });
  }
  async function result(_change, { name }) {
    try {
      const volume = await op.Volume.of(name).call({ wait: true });
      return [`volume ${name} is served by node ${volume.status.leader}`, mountAdvice(volume.mounts[0])];
    } catch (error) {
      throw new Error(`volume ${name} was created, but is not known to be served: ${error.message}`);
    }
  }

  const fields = {
    ...volumeFields(status),
    name: { ...noFlag, hint: "" },
    address: {
      ...addressField(),
      kind: "text",
      flag: "address",
      hint: `${addressField().hint} For a trial on one machine, use 127.0.0.1:20490.`,
      flags: (address) => [hasPort(address) ? "--listen" : "--address", address],
    },
    agent: {
      flag: "agent",
      topic: "Addresses",
      label: "Resource agent",
      hint: "In a cloud, the agent that moves the address: PROVIDER:AGENT NAME=VALUE…",
    },
    group: { label: "Failover group", when: () => status.groups?.length > 0 },
    force: { kind: "boolean", flag: "force", hint: "Create it even if no node could serve its address now." },
    copies: { ...volumeFields(status).copies, when: ({ group, nodes }) => !group && !nodes },
    exports: {
      label: "First export",
      required: true,
      only: ["path", "clients", "uid", "mode"],
      fields: { ...exportFields, path: { ...pathField, flag: "export" } },
      hint: "",
    },
  };
  return {
    operation: op.CreateVolume,
    label: "Create a volume",
    title: "Create a volume",
    manual: "guide/manage-volumes#add-a-volume",
    confirm: "Create",
    effect: "this creates an empty file system with an address of its own. Other volumes are not affected",
    schema: { type: "object", properties: { ...schemas.VolumeSpec.properties, exports: schemas.Export } },
    layout: { first: ["name", "address", "exports"], omit: shownElsewhere.filter((key) => key !== "exports"), fields },
    initial: {
      name: status.volumes?.length ? "" : "main",
      copies: dataNodes < 3 ? dataNodes : undefined,
      exports: newExport,
    },
    blames: (key, { listen }) => (key.at(-1) === "listen" && !listen ? ["address"] : key),
    preview: true,
    subject: ({ name }) => name,
    warning: ({ durability, exports }) => [
      durability === "memory" &&
        "the last moments of acknowledged writes can be lost if most copies lose power at once",
      unwritableWarning(exports),
    ],
    command: ({ name }) => ["volume", "add", name],
    send,
    result,
  };
}

/**
 * deriveSettings does what `holdfast volume set` does: the number of copies follows a new list of
 * nodes, and a new address keeps the port.
 */
function deriveSettings(settings, original) {
  const hasNewNodes = settings.nodes && !same(settings.nodes, original.nodes);
  if (hasNewNodes && settings.copies === original.copies) delete settings.copies;

  const ip = settings.address?.ip?.split("/")[0];
  const moved = ip && !same(settings.address.ip, original.address.ip);
  if (moved && settings.listen === original.listen) {
    settings.listen = `${ip.includes(":") ? `[${ip}]` : ip}:${original.listen.split(":").at(-1)}`;
  }
}

/** editVolume edits all settings of a volume, or only the one with the given key. */
export function editVolume(status, name, key) {
  const omit = ["name", "group", ...shownElsewhere];
  const fields = volumeFields(status);
  const all = fieldOf(schemas.VolumeSpec, { omit, fields }).children;
  const common = byTopic(all.filter((field) => field.common)).flatMap(([, ofTopic]) => ofTopic);
  const selection = key ? { only: [key] } : { first: common.map((field) => field.key) };
  return {
    ...editing(inVolume(name), deriveSettings),
    label: key ? "Change" : "Edit settings",
    about: key ? all.find((field) => field.key === key).label : `of ${name}`,
    subject: name,
    title: `Settings of volume ${name}`,
    manual: "guide/manage-volumes#change-a-volume",
    effect: "the change applies while the volume is in use. The review warns of anything that can harm clients",
    schema: schemas.VolumeSpec,
    layout: { ...selection, omit, fields },
    command: ["volume", "set", name],
  };
}

export const deleteVolume = ({ name, serving, used_bytes, client_count }) => ({
  operation: op.DeleteVolume.of(name),
  label: "Delete the volume",
  about: name,
  title: `Delete volume ${name}`,
  manual: "guide/manage-volumes#remove-an-export-or-a-volume",
  effect: `its clients${client_count ? ` (${number(client_count)} now)` : ""} get no more responses. Backups remain`,
  warning: `all its files${serving ? ` (${bytes(used_bytes)})` : ""} and snapshots are deleted. This cannot be undone`,
  destroys: name,
  command: ["volume", "remove", name],
  result: () => `volume ${name} was deleted`,
  leadsTo: "#/volumes",
});

/** targetField offers the nodes to which a volume, or the group that holds it, could move. */
function targetField(volume, group) {
  const member = (node) => [node, group.able?.includes(node) ? node : `${node} (not ready)`];
  const replica = ({ node, reasons }) => [node, reasons?.length ? `${node} (${reasons[0].text})` : node];
  const others = group
    ? group.nodes?.filter((node) => node !== group.node).map(member)
    : volume.replicas?.filter(({ node, witness }) => !witness && node !== volume.leader).map(replica);
  return { label: "Move to", hint: "", options: [["", "The best node"], ...(others ?? [])] };
}

const groupOf = (status, volume) => status.groups?.find((group) => group.name === volume.group);

function pauseOf(group) {
  if (!group) return "Clients pause, usually for well under a second, and keep their open files and locks";
  return (
    `Failover group ${group.name} stops, with everything on it, and then starts on the other node. ` +
    "Clients wait for as long as that takes"
  );
}

const moving = (name, from, volume, group) => ({
  label: "Move",
  about: name,
  title: `Move ${name}`,
  manual: "guide/maintain-a-cluster#move-a-volume",
  effect: from
    ? `node ${from} hands ${name} over to another node. ${pauseOf(group)}`
    : `no node is serving ${name}, so a move will probably be refused`,
  layout: { fields: { to: targetField(volume, group) } },
  command: ["move", name],
});

export const moveVolume = (status, volume) => ({
  ...moving(volume.name, volume.leader, volume, groupOf(status, volume)),
  operation: op.MoveVolume.of(volume.name),
  result: ({ from, to, seconds }) =>
    `volume ${volume.name} moved from node ${from} to node ${to} in ${duration(seconds * 1e9)}`,
});

export const moveGroup = (group) => ({
  ...moving(group.name, group.node, undefined, group),
  operation: op.MoveGroup.of(group.name),
  manual: "failover-groups/use-failover-groups#move-the-group",
  result: ({ node }) => `group ${group.name} is running on node ${node}`,
});

function drillResult({ failures, outages, writes }) {
  if (failures) throw new Error(`the drill failed: ${failures.join("; ")}`);
  return [
    outages.map(
      ({ from, to, outage_ms }) => `from node ${from} to node ${to}, the client waited ${duration(outage_ms * 1e6)}`,
    ),
    `nothing was lost: ${number(writes)} writes were acknowledged and checked, and the lock was held throughout`,
  ];
}

export const drill = (status, volume) => ({
  operation: op.Drill.of(volume.name),
  label: "Run a drill",
  about: `on ${volume.name}`,
  title: `Run a drill on ${volume.name}`,
  manual: "guide/maintain-a-cluster#rehearse-a-failover",
  confirm: "Run the drill",
  effect: [
    `node ${status.node} writes to a small file and holds a lock while the volume moves. It then checks both, ` +
      "reports how long it waited, and removes the file. The export must allow that node to write",
    `this is a real move. ${pauseOf(groupOf(status, volume))}`,
  ],
  layout: {
    fields: {
      to: targetField(volume, groupOf(status, volume)),
      back: { label: "Move back afterward", hint: "" },
      export: { label: "Write to", hint: "Empty means the first export.", suggestions: volume.exports },
    },
  },
  initial: { back: true },
  command: ["drill", volume.name],
  result: drillResult,
});

function checkResult({ equal, replicas, missing, lost_files }) {
  const problems = [
    missing && `there was no response from ${list(missing)}`,
    lost_files && `no copy has all of ${list(lost_files.map((file) => file.path ?? `inode ${file.inode}`))}`,
    ...replicas.filter((replica) => replica.error).map(({ node, error }) => `node ${node}: ${error}`),
  ].filter(Boolean);
  if (problems.length > 0) throw new Error(problems.join("; "));
  if (!equal) {
    const digests = replicas.map(({ node, digest }) => `node ${node} has ${digest.slice(0, 8)}`);
    throw new Error(`the copies differ: ${digests.join(", ")}`);
  }

  const repaired = replicas.reduce((sum, replica) => sum + (replica.repaired_bytes ?? 0), 0);
  return [
    `checked ${count(replicas.length, "copy", "copies")}: all data is intact`,
    repaired > 0 && `the check has repaired ${bytes(repaired)}`,
  ];
}

export const checkVolume = ({ name }) => ({
  operation: op.Check.of(name),
  label: "Check the copies",
  about: `of ${name}`,
  title: `Check the copies of ${name}`,
  manual: "how-to/verify-data#verify-everything-now",
  confirm: "Check",
  effect: "each node reads its whole copy, and repairs damaged blocks. Clients keep working, but share the disks",
  command: ["volume", "check", name],
  result: checkResult,
});

export const repairVolume = ({ name, members }, wrong) => ({
  operation: op.Repair.of(name),
  label: "Rebuild a copy",
  about: `of ${name}`,
  title: `Rebuild a damaged copy of ${name}`,
  manual: "how-to/verify-data#a-copy-is-damaged",
  confirm: "Rebuild",
  effect: "the copies are compared first, and nothing is replaced if they are equal. Clients keep working",
  warning: "the volume has one copy fewer until the new one is complete",
  destroys: name,
  layout: {
    first: ["wrong"],
    fields: {
      wrong: {
        label: "Copy to replace",
        hint: "",
        options: [["", "Any that cannot be read"], ...(members ?? []).map((node) => [node, `That of node ${node}`])],
      },
    },
  },
  initial: { wrong },
  command: ["volume", "check", name, "--repair"],
  result: ({ steps, check }) => [steps, checkResult(check)],
});

export const retireOldServer = (name) => ({
  operation: op.Retire.of(name),
  label: "Retire its handles",
  title: `Retire the old server's file handles in ${name}`,
  manual: "migration/migrate-from-knfsd#retire-the-old-file-handles",
  confirm: "Retire",
  effect: "unlike Holdfast's own handles, the old ones can be guessed. Retire them once all clients have mounted again",
  warning: 'this cannot be undone. Programs on an old mount get "Stale file handle" until the client mounts again',
  destroys: name,
  command: ["switch", "retire", name],
  result: () => "the old handles are no longer accepted",
});

export const retryGroup = ({ name }) => ({
  operation: op.RetryGroup.of(name),
  label: "Retry",
  about: name,
  title: `Retry ${name}`,
  manual: "failover-groups/how-groups-work#a-resource-or-a-monitor-fails",
  effect: "the nodes on which the group has failed become eligible again. Fix the cause first",
  command: ["group", "retry", name],
  result: () => `the failures of group ${name} are forgotten`,
});

export function switchGroup({ name }, stopped) {
  const label = stopped ? "Stop" : "Start";
  function modify(settings) {
    settings.stopped = stopped;
  }
  async function result() {
    const { state } = await op.Group.of(name).call({ wait: stopped ? "off" : "running" });
    return `group ${name} is ${state}`;
  }
  return {
    ...modifying(inGroup(name), modify),
    label,
    confirm: label,
    about: name,
    title: `${label} group ${name}`,
    manual: "failover-groups/use-failover-groups#stop-or-delete-the-group",
    effect: stopped ? "its clients get no response until you start it again" : "its resources start on the best node",
    destroys: stopped && name,
    layout: { only: [] },
    command: ["group", label.toLowerCase(), name],
    result,
  };
}

export const editGroup = ({ name }) => ({
  ...editing(inGroup(name)),
  label: "Edit settings",
  about: `of ${name}`,
  subject: name,
  title: `Settings of group ${name}`,
  manual: "failover-groups/use-failover-groups#change-the-group",
  effect: "if the group may no longer run on its node, it moves, and its clients wait meanwhile",
  schema: schemas.GroupSpec,
  layout: {
    first: ["nodes", "prefer", "unmanaged"],
    omit: ["name", "stopped", "resources", "monitors"],
    fields: { failback: failbackLayout },
  },
  command: ["group", "set", name],
});

export const deleteGroup = ({ name }) => ({
  operation: op.DeleteGroup.of(name),
  label: "Delete",
  about: name,
  title: `Delete group ${name}`,
  manual: "failover-groups/use-failover-groups#stop-or-delete-the-group",
  effect: "its resources are stopped, so its clients get no more responses. The data on its storage stays",
  destroys: name,
  command: ["group", "remove", name, "--no-wait"],
  result: () => `group ${name} is deleted as soon as it has stopped`,
  leadsTo: "#/groups",
});
