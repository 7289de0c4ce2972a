// The clients of all volumes or of one, with their locks and rate limits.

import { html, useMemo } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { pairsText } from "../base/fields.js";
import { byName, count, list, number, time } from "../base/format.js";
import { useParameter } from "../base/route.js";
import { Act, actionsColumn } from "../parts/dialog.js";
import { Badge, Name, Note, Polled, Section, useConfig } from "../parts/parts.js";
import { Search, Table, amountColumn } from "../parts/table.js";
import { editExport, limitClient, releaseClient, removeClientLimit } from "../actions/exports.js";
import { volumeColumn } from "./exports.js";
import { Top } from "./load.js";

function activityOf({ silent_since, v3 }) {
  if (!silent_since) return "active";
  return html`<${Badge} word="silent since ${time(silent_since)}" tone=${v3 ? "plain" : "warn"} />`;
}

const activityWord = (client) => (client.silent_since ? "silent" : "active");

function RefusedClients({ volumes, only }) {
  const rows = volumes.flatMap(({ name, refused_clients = [] }) =>
    refused_clients.map((client) => ({ ...client, volume: name })),
  );
  const why = ({ text, command }) => html`<div>${text}</div><div>To admit it: <code>${command}</code></div>`;
  const columns = [
    { heading: "Address", kind: "nowrap", cell: (client) => client.address },
    !only && volumeColumn,
    { heading: "Export", cell: (client) => html`<${Name} text=${client.export ?? "unknown"} />` },
    { heading: "Rule", cell: (client) => html`<${Name} text=${client.rule} />` },
    { heading: "Why", cell: why },
    { heading: "Last refused", kind: "nowrap", cell: (client) => time(client.last) },
    actionsColumn(
      (client) => client.address,
      (client) => [client.export && { ...editExport(client.volume, client.export), label: "Edit the export" }],
    ),
  ];
  return (
    rows.length > 0 &&
    html`
      <${Section} title="Refused clients" about="The exports' rules have refused these in the last hour.">
        <${Table} label="List of refused clients" columns=${columns} rows=${rows} first=${10}
          id=${(client) => `${client.command} ${client.text}`} />
      <//>
    `
  );
}

export function Clients({ volume: only }) {
  const search = useParameter("q");
  const poll = usePoll(op.Status.url(), { every: 10 });
  const volumes = poll.data?.volumes?.filter(({ name }) => !only || name === only.name) ?? [];
  const clientsOf = ({ name, clients = [] }) => clients.map((client) => ({ ...client, volume: name }));
  const rows = useMemo(() => volumes.flatMap(clientsOf).sort((a, b) => byName(a.address, b.address)), [poll.data]);
  const unknown = volumes.filter(({ serving }) => !serving).map(({ name }) => name);

  const columns = [
    { heading: "Address", kind: "nowrap", cell: (client) => client.address, sort: (client) => client.address },
    { heading: "Name", cell: (client) => html`<${Name} text=${client.owner} />`, sort: (client) => client.owner },
    !only && volumeColumn,
    amountColumn("Open files", (client) => client.opens),
    amountColumn("Locks", (client) => client.locks),
    { heading: "State", cell: activityOf, sort: activityWord },
    actionsColumn(
      (client) => client.address,
      (client) => [releaseClient(client.volume, client)],
    ),
  ];
  const texts = (client) => [client.address, client.owner, client.id, client.volume, activityWord(client)];
  const warning =
    unknown.length > 0 &&
    html`<${Note} tone="warn" text="no node is seen to serve ${list(unknown)}, so their clients are unknown" />`;
  const show = () => html`
    ${warning}
    <${Table} label="List of clients" columns=${columns} rows=${rows} query=${search.value} texts=${texts}
      id=${(client) => `${client.volume} ${client.id}`} first=${only ? 10 : 25} none="No clients"
      advice="Each export shows the command that mounts it." />
  `;
  return html`
    <${RefusedClients} volumes=${volumes} only=${only} />
    <${Section} title=${poll.data ? count(rows.length, "client") : "Clients"}
      about="NFSv3 clients are listed only while they hold locks."
      tools=${html`<${Search} label="Find a client" ...${search} />`}>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}

function lockText({ kind, access, deny, write, offset, length, omitted }) {
  const rest = omitted ? ` (${omitted} more are not listed)` : "";
  if (kind === "share") return `share: access ${access}, deny ${deny}${rest}`;

  const toEnd = offset ? `from byte ${number(offset)}` : "whole file";
  const range = length ? `${count(length, "byte")} at ${number(offset)}` : toEnd;
  return `${write ? "write" : "read"} ${kind}, ${range}${rest}`;
}

function lockState(lock) {
  if (!lock.waits) return activityOf(lock);
  const word = lock.waits_for_address ? `waits for ${lock.waits_for_address}` : "waits";
  return html`<${Badge} word=${word} tone="warn" />`;
}

/** Locks are fetched only on request, because the node has to search for their files' paths. */
function Locks({ volume }) {
  const { value: wanted, onInput: setWanted } = useParameter("locks");
  const search = useParameter("lock");
  const poll = usePoll(wanted && op.Locks.of(volume).url(), { every: 10 });
  const columns = [
    { heading: "File", cell: (lock) => html`<${Name} text=${lock.path || `inode ${lock.inode}`} />` },
    { heading: "Kind", cell: lockText },
    { heading: "Client", kind: "nowrap", cell: (lock) => lock.address },
    { heading: "State", cell: lockState },
  ];
  const texts = (lock) => [lock.path, lock.address, lock.owner, lock.kind, lock.waits ? "waits" : ""];
  const show = (locks) => html`
    <${Table} label="List of locks" columns=${columns} rows=${locks} query=${search.value} texts=${texts} first=${10}
      none="No client holds a lock" />
  `;
  const toggleLabel = wanted ? "Hide locks" : "Show locks";
  const tools = html`
    ${wanted && html`<${Search} label="Find a lock" ...${search} />`}
    <button aria-expanded=${Boolean(wanted)} onClick=${() => setWanted(!wanted)}>${toggleLabel}</button>
  `;
  return html`<${Section} title="Locks" tools=${tools}>${wanted && html`<${Polled} poll=${poll}>${show}<//>`}<//>`;
}

function Limits({ volume }) {
  const columns = [
    { heading: "Clients", cell: ({ match }) => match },
    { heading: "Limit for each", cell: ({ match: _match, ...rates }) => pairsText(rates) || "exempt" },
    actionsColumn(
      ({ match }) => match,
      (limit) => [limitClient(volume, limit), removeClientLimit(volume, limit)],
    ),
  ];
  function show({ spec }) {
    const limits = spec.volumes?.find(({ name }) => name === volume)?.client_limits ?? [];
    return html`
      <${Table} label="List of limits" columns=${columns} rows=${limits} id=${({ match }) => match}
        none="No client has a limit" />
    `;
  }
  return html`
    <${Section} title="Rate limits" tools=${html`<${Act} action=${limitClient(volume)} />`}>
      <${Polled} poll=${useConfig()}>${show}<//>
    <//>
  `;
}

export const VolumeClients = ({ volume }) => html`
  <${Clients} volume=${volume} />
  <${Locks} volume=${volume.name} />
  <${Limits} volume=${volume.name} />
  <${Top} volume=${volume.name} limit="5" />
`;
