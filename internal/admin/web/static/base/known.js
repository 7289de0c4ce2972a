// What the page knows about the site, and so need not ask: its networks and its users' names.

import { op, usePoll } from "./api.js";

/** networks lists the networks of the node that serves the page, such as 10.0.0.0/24. */
export const networks = [];

/** loadNetworks fills in networks. Without them, the forms only suggest less. */
export async function loadNetworks() {
  const found = await op.Networks?.call().catch(() => []);
  networks.splice(0, Infinity, ...(found ?? []));
}

/** bitsOf returns an IP address as a string of binary digits, or undefined if it is malformed. */
function bitsOf(address) {
  const binary = (parts, base, width) => parts.map((part) => parseInt(part, base).toString(2).padStart(width, "0"));
  if (/^\d{1,3}(\.\d{1,3}){3}$/.test(address)) return binary(address.split("."), 10, 8).join("");
  if (!/^[\da-f]*(:[\da-f]*){2,7}$/i.test(address)) return undefined;

  const [head, tail = []] = address.split("::").map((half) => half.split(":").filter(Boolean));
  const zeros = Array(Math.max(8 - head.length - tail.length, 0)).fill("0");
  return binary([...head, ...zeros, ...tail], 16, 16).join("");
}

/** withPrefixLength completes an address in one of the networks with that network's length. */
export function withPrefixLength(address) {
  const bits = bitsOf(address);
  for (const network of networks) {
    const [start, length] = network.split("/");
    const known = bitsOf(start);
    if (bits?.length === known.length && bits.startsWith(known.slice(0, length))) return `${address}/${length}`;
  }
  return address;
}

// The node looks up no more at once.
const maxAccounts = 200;

const isID = (id) => /^\d+$/.test(id ?? "");

/**
 * useNames looks up owners, each with its `kind`, "user" or "group", and its `id`. It returns a
 * function from an owner to its name, which is undefined until it is known. No view waits for it.
 */
export function useNames(owners = []) {
  const distinct = new Map(owners.filter(({ id }) => isID(id)).map((owner) => [owner.kind + owner.id, owner]));
  const asked = [...distinct.values()].slice(0, maxAccounts);
  const idsOf = (wanted) => asked.filter(({ kind }) => kind === wanted).map(({ id }) => String(id));

  // Sorting keeps the request the same while the rows only change their order.
  const url = asked.length > 0 && op.Accounts?.url({ user: idsOf("user").sort(), group: idsOf("group").sort() });
  const { data = [] } = usePoll(url, { every: 30, keep: true });
  const names = new Map(data.map(({ kind, id, name }) => [kind + id, name]));
  return ({ kind, id }) => names.get(kind + id);
}

/** withName adds a name, if there is one, to a text such as "user 1000". */
export const withName = (text, name) => (name ? `${text} (${name})` : text);

/** userOf returns the owner that has caused a record of the audit log, for useNames. */
export const userOf = (record) => (record?.client && !record.principal ? { kind: "user", id: record.user } : {});
