// The settings of a volume in the page's words. Their topics are declared in package config.

import { list } from "../base/format.js";
import { withSpacedUnit } from "../base/fields.js";
import { networks, withPrefixLength } from "../base/known.js";

/** These settings have views of their own, or belong to `holdfast switch`. */
export const shownElsewhere = ["exports", "backups", "mirrors", "client_limits", "adopt", "copy_from"];

function diskField(status) {
  const disks = status.nodes.flatMap((node) => node.disks ?? []);
  const names = new Set(disks.map((disk) => disk.name).filter(Boolean));
  return {
    hint: "The disk that holds the volume on each node. After a change, the copies move there one at a time.",
    unset: "the data directory",
    options: [["", "The data directory"], ...[...names].map((name) => [name, name])],
  };
}

/** addressField is for an IP address that moves with its volume. */
export function addressField() {
  const where = networks.length > 0 ? ` This node is in ${list(networks, 3)}.` : "";
  return {
    hint: `An unused address in the clients' network, which moves with the volume.${where}`,
    example: networks.length > 0 ? undefined : "10.0.0.50/24",
    complete: withPrefixLength,
  };
}

function addressWords({ kind, ip, agent, also = [] }) {
  const addresses = list([ip, ...also.map((extra) => extra.ip)].filter(Boolean), Infinity);
  const publisher = agent ? `, published by ${agent}` : "";
  return kind === "listen" ? `none that moves${publisher}` : `${addresses}, which moves with the volume${publisher}`;
}

function addressLayout() {
  const moves = ({ kind }) => kind !== "listen";
  const kinds = [
    ["ip", "By itself, within its network"],
    ["agent", "With a resource agent, as in a cloud"],
    ["listen", "It does not move"],
  ];
  return {
    hint: "The address that clients mount.",
    words: addressWords,
    first: ["ip", "kind"],
    fields: {
      ip: { ...addressField(), label: "IP address", when: moves },
      kind: { label: "How it moves", hint: "", options: kinds },
      device: { label: "Network interface", when: moves },
      lifetime: { label: "Time for which a hung node keeps it", hint: "", when: moves },
      agent: { label: "Resource agent" },
      with: { label: "The agent's parameters" },
      also: {
        label: "Further addresses",
        noun: "address",
        fields: { ip: { label: "IP address", complete: withPrefixLength }, device: { label: "Network interface" } },
      },
    },
  };
}

export const failbackLayout = {
  label: "Return to a preferred node",
  hint: "",
  words: ({ policy, after }) =>
    policy === "auto" ? `automatically, once the node has been stable for ${after}` : "only when you move it",
  fields: {
    policy: {
      label: "When",
      hint: "",
      options: [
        ["manual", "Only when you move it"],
        ["auto", "Automatically"],
      ],
    },
    after: { label: "After the node has been stable for", hint: "" },
  },
};

const perSecond = (size) => `${withSpacedUnit(size)} per second`;

/** choices returns the layout of a setting whose values are described by an object. */
const choices = (hint, words) => ({ hint, options: Object.entries(words) });

/** volumeFields returns the layouts of a volume's settings. */
export function volumeFields(status) {
  const nodes = status.nodes.filter(({ role }) => role === "data").map(({ name }) => name);
  const nodeList = { example: nodes.slice(0, 2).join(", "), suggestions: nodes };
  return {
    size: { example: "500GiB", hint: "The most that clients may store." },
    disk: diskField(status),
    reserve: { label: "Space to keep free" },
    copies: { hint: "How many nodes hold the volume: 1, 2, 3 or 5." },
    nodes: { ...nodeList, label: "Nodes with a copy", hint: `Out of ${list(nodes)}.`, unset: "chosen by the cluster" },
    encryption: choices("Whether a node needs encrypted disks to get a copy.", {
      optional: "Any disk will do",
      required: "Only on encrypted disks",
    }),
    durability: choices("When a write is acknowledged. From memory, the last moments can be lost in a power cut.", {
      disk: "Once most copies have it on disk",
      memory: "Once most copies have it in memory",
    }),
    scrub_rate: { words: perSecond },
    rebuild_rate: { words: perSecond },
    address: addressLayout(),
    listen: { label: "Address and port to listen on" },
    node_port: { label: "Port on every node", unset: "none" },
    client_state: { label: "Memory for opens and locks" },
    delegations: choices("They save NFSv4 clients requests, but a writer may have to wait for an idle reader.", {
      auto: "In exports that no client may write",
      old: "Also for files that are unchanged for an hour",
      read: "Everywhere",
      none: "Nowhere",
    }),
    nfs4_root: { label: "Root for NFSv4 clients", unset: "the top of the volume" },
    hostnames: { label: "DNS names for TLS", unset: "only its addresses" },
    principals: { label: "Rules for Kerberos principals", unset: "none" },
    owner_domain: { label: "Domain of owners' names", unset: "the Kerberos realm" },
    must_answer: { label: "Addresses that the serving node must reach", unset: "none" },
    prefer: {
      ...nodeList,
      label: "Preferred nodes",
      hint: "The nodes that should serve the volume, best first.",
      unset: "no preference",
    },
    failback: failbackLayout,
    audit_size: { label: "Space for the audit log" },
    audit_days: {
      label: "Days to keep records",
      hint: "Losing a younger record raises an alert.",
      unset: "7",
    },
    audit_to: {
      label: "Also send records to",
      hint: "",
      unset: "nowhere else",
      options: [
        ["", "Nowhere else"],
        ["journal", "The journal"],
        ["syslog", "Syslog"],
      ],
    },
  };
}
