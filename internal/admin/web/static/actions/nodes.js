// The actions on nodes and their disks.

import { html, useContext } from "../base/lib.js";
import { op, schemas, usePoll } from "../base/api.js";
import { noFlag } from "../base/fields.js";
import { bytes, command, list, time } from "../base/format.js";
import { Cluster, Command, Note, responds } from "../parts/parts.js";
import { editing, inNode } from "./edit.js";

const namesOf = (all) => list(all.map(({ name }) => name));

/** Without says which volumes and groups would stop or move if a node were gone now. */
function Without({ node }) {
  const { data } = usePoll(op.WhatIf.url({ without: node }), { every: 3 });
  const all = [...(data?.volumes ?? []), ...(data?.groups ?? [])];
  const stopping = all.filter(({ fate }) => fate === "stops");
  if (stopping.length === 0) return null;
  return html`<${Note} tone="warn" text="if its machine were turned off now, ${namesOf(stopping)} would stop" />`;
}

function handOver(status, name) {
  const volumes = status.volumes?.filter((volume) => volume.leader === name) ?? [];
  const groups = status.groups?.filter((group) => group.node === name) ?? [];
  const served = [...volumes, ...groups];
  return [
    served.length > 0 ? `this moves ${namesOf(served)}, whose clients pause` : "it serves no clients now",
    groups.length > 0 && `each failover group (${namesOf(groups)}) stops, and then starts on another node`,
    html`<${Without} node=${name} />`,
  ];
}

const standby = (status, { name }) => ({
  operation: op.Standby.of(name),
  label: "Put in standby",
  about: `node ${name}`,
  title: `Put node ${name} into standby`,
  manual: "guide/maintain-a-cluster#reboot-or-repair-a-node",
  confirm: "Standby",
  effect: [
    "the node hands over everything that it serves, so that you can stop it. " +
      "It keeps its copies up to date while it runs",
    handOver(status, name),
  ],
  destroys: ({ force }) => force && name,
  layout: { first: [], omit: ["rolling", "no_wait"] },
  command: ["standby", name],
  result({ stuck = [], at_risk = [] }) {
    const dependent = [...new Set([...stuck, ...at_risk])];
    if (dependent.length === 0) return `node ${name} is in standby and can be stopped`;
    return html`<${Note} tone="warn" text="node ${name} is in standby, but stopping it can stop ${list(dependent)}" />`;
  },
});

export const endStandby = ({ name }) => ({
  operation: op.Resume.of(name),
  label: "End standby",
  about: `of node ${name}`,
  title: `End the standby of node ${name}`,
  manual: "guide/maintain-a-cluster#reboot-or-repair-a-node",
  effect: "the node may serve again. What it has handed over returns only if that is set to fail back automatically",
  layout: { omit: ["await", "stay_in_standby"] },
  command: ["unstandby", name],
  result: () => `node ${name} is no longer in standby`,
});

export const toggleStandby = (status, node) =>
  node.standby ? endStandby(node) : responds(node) && standby(status, node);

/** Arrival reports when a node has joined that is not among the `known` ones. */
function Arrival({ known }) {
  const { status } = useContext(Cluster);
  // JavaScript rounds the IDs of witnesses, so the name is compared too.
  const joined = status.nodes.find((node) => !known.some(({ id, name }) => id === node.id && name === node.name));
  if (!joined)
    return html`<p>Waiting for the machine to join. You can close this dialog once you have the command.</p>`;
  return html`<p><b>Node ${joined.name} has joined${responds(joined) ? " and is running" : ""}.</b></p>`;
}

const rotationAdvice =
  "the old node's disk holds the cluster's keys. Unless it is wiped or encrypted, run `holdfast cert rotate`";

function joinCommand({ address, token }, replaced) {
  const name = replaced && ["--name", replaced.name];
  const zone = replaced?.zone && ["--zone", replaced.zone];
  return command("join", address, "--token", token, name, zone);
}

const joinAdvice = (status, token, replaced) => [
  `install Holdfast on the new machine, and run this there as root before ${time(token.expires)}. It works once:`,
  html`<${Command} text=${joinCommand(token, replaced)} />`,
  html`<${Arrival} known=${status.nodes} />`,
  token.has_keys && rotationAdvice,
];

export const addNode = (status, role) => ({
  operation: op.CreateToken,
  label: "Add a node",
  title: "Add a node",
  manual: "guide/replace-the-servers#add-a-node",
  confirm: "Create the token",
  effect:
    "this creates a token with which one machine can join. " +
    "Volumes that lack a copy then get one there, while clients keep working",
  layout: {
    first: ["role"],
    omit: ["replaces", "force"],
    fields: {
      role: {
        hint: "",
        default: "data",
        options: [
          ["data", "Data node: holds copies and serves clients"],
          ["witness", "Witness: only votes"],
        ],
      },
    },
  },
  initial: { role },
  command: ["node", "add"],
  result: (token) => joinAdvice(status, token),
});

export const replaceNode = (status, node) => ({
  operation: op.CreateToken,
  label: "Replace node",
  about: node.name,
  title: `Replace node ${node.name}`,
  manual: "guide/respond-to-a-failure#a-node-or-its-system-disk-is-lost",
  confirm: "Create the token",
  effect: [
    "this creates a token for the machine that replaces a lost node. " +
      "It gets new copies from the others, while clients keep working",
    responds(node) &&
      `node ${node.name} is running. To replace it without risk, add the new node first, and then remove this one`,
  ],
  warning: "once the new machine has joined, the old node cannot return, and any data that only it has is lost",
  destroys: node.name,
  fixed: { replaces: node.name },
  layout: { first: [], omit: ["role"] },
  command: ["node", "replace", node.name],
  result: (token) => joinAdvice(status, token, node),
});

export const removeNode = (status, { name }) => ({
  operation: op.RemoveNode.of(name),
  label: "Remove node",
  about: name,
  confirm: "Remove",
  title: `Remove node ${name}`,
  manual: "guide/replace-the-servers#remove-a-node",
  effect: [
    "other nodes take over its copies, and then it leaves the cluster. Keep it running until it has left the list",
    handOver(status, name),
    name === status.node && "it serves this page, so continue on another node's page afterward",
  ],
  warning: ({ force }) =>
    `a removal cannot be called off${force ? ". With force, data that only this node has can be lost" : ""}`,
  destroys: name,
  fixed: { no_wait: true },
  layout: { first: [] },
  command: ["node", "remove", name, "--no-wait"],
  result: ({ done, has_keys }) => [`node ${name} ${done ? "was" : "is being"} removed`, has_keys && rotationAdvice],
  leadsTo: "#/nodes",
});

export const confirmOff = ({ name }) => ({
  operation: op.ConfirmOff.of(name),
  label: "Confirm that it is off",
  about: `(node ${name})`,
  title: `Confirm that node ${name} is off`,
  manual: "failover-groups/set-up-fencing#confirm-that-a-machine-is-off",
  confirm: "It is off",
  effect: "what has been waiting for this node continues on another one",
  warning:
    "check the machine first. If it is only disconnected, two machines will write to the same data and corrupt it",
  destroys: name,
  // The node that is left of a pair reaches no other.
  worksAlone: true,
  command: ["node", "confirm-off", name],
  result: ({ alone, behind, groups }) => [
    alone ? `node ${alone} continues alone` : `node ${name} counts as off`,
    groups && `another node may now start ${list(groups)}`,
    behind && html`<${Note} tone="warn" text="the copies of ${list(behind)} may lack data, and are not served" />`,
  ],
});

function nodeFields(status) {
  const zones = [...new Set(status.nodes.map(({ zone }) => zone).filter(Boolean))];
  const forPairs = "the device that powers off the node, so that the other of two nodes can continue alone";
  return {
    zone: { suggestions: zones, example: zones[0] ?? "rack-1" },
    second_peer: { label: "Address on a second network" },
    fence: { label: "Fencing device", flow: false, ...(!status.groups?.length && { hint: forPairs }) },
  };
}

export const editNode = (status, { name }) => ({
  ...editing(inNode(name)),
  label: "Edit settings",
  about: `of node ${name}`,
  subject: name,
  title: `Settings of node ${name}`,
  manual: "reference/configuration#nodes",
  effect: "clients keep working",
  schema: schemas.NodeSpec,
  layout: { first: ["zone"], omit: ["name"], fields: nodeFields(status) },
  command: ["node", "set", name],
});

export const withdrawToken = ({ id }) => ({
  operation: op.DeleteToken.of(id),
  label: "Withdraw",
  about: id,
  title: `Withdraw token ${id}`,
  manual: "how-to/administer-remotely#a-join-token-or-secret",
  effect: "no machine can join with it afterward. Clients notice nothing",
  command: ["node", "token", "remove", id],
  result: () => `token ${id} is withdrawn`,
});

/**
 * changingDisk returns what the actions on disks have in common. Only a new disk has no name yet.
 */
const changingDisk = (node, step, name) => ({
  operation: op.ChangeDisk.of(node),
  about: name && `disk ${name}`,
  fixed: { action: step, ...(name && { name }) },
  layout: { first: [], omit: ["path"] },
  preview: true,
  command: (values) => ["node", "disk", step, name ?? values.name, values.path],
  where: `, as root on node ${node}`,
  result: (_response, values) =>
    `node ${node} ${step === "remove" ? "no longer uses" : "uses"} disk ${name ?? values.name}`,
});

export function addDisk(node) {
  async function load() {
    const { directory, candidates } = await op.AvailableDisks.of(node).call();
    const usable = (candidates ?? []).filter(({ problem }) => !problem);
    const problems = (candidates ?? [])
      .filter(({ problem }) => problem)
      .map(({ path, problem }) => `${path}: ${problem}`);
    if (usable.length === 0) {
      const advice = `node ${node} has no unused disk. Format one, and mount it on a directory in \`${directory}\``;
      throw new Error([advice, ...problems].join(". "));
    }

    const options = usable.map(({ path, free_bytes, only_for }) => [
      path,
      `${path} (${bytes(free_bytes)} free${only_for ? `, only as disk ${only_for}` : ""})`,
    ]);
    const fields = {
      path: { ...noFlag, label: "Mounted at", options, hint: problems.join(". ") },
      name: { ...noFlag, required: true, hint: "Give it the same name on each node." },
    };
    return { layout: { first: ["path", "name"], fields } };
  }
  return {
    ...changingDisk(node, "add"),
    label: "Add a disk",
    title: `Add a disk to node ${node}`,
    manual: "guide/get-more-space#prepare-a-disk-for-the-web-page",
    confirm: "Add",
    effect: "add a disk of the same name to each node, and then choose it in a volume's settings",
    load,
  };
}

export const reuseDisk = (node, name) => ({
  ...changingDisk(node, "add", name),
  label: "Use again",
  title: `Use disk ${name} of node ${node} again`,
  manual: "guide/replace-a-dead-disk#use-the-same-disk-again",
  effect: "do this after you have mounted or repaired the disk",
});

export const replaceDisk = (node, name) => ({
  ...changingDisk(node, "replace", name),
  label: "Replace",
  title: `Replace disk ${name} of node ${node}`,
  manual: "guide/replace-a-dead-disk#replace-the-disk",
  effect: "first mount an empty disk in the place of the dead one",
  warning: "the node no longer accepts the old disk afterward",
  destroys: name,
});

export const removeDisk = (node, name) => ({
  ...changingDisk(node, "remove", name),
  label: "Remove",
  title: `Remove disk ${name} from node ${node}`,
  manual: "guide/get-more-space#remove-a-disk",
  effect: "first choose another disk in the settings of the volumes that it holds",
  destroys: name,
});
