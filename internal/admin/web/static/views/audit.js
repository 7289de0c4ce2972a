// A search of a volume's audit log, as in `holdfast audit`.

import { html, useState } from "../base/lib.js";
import { onRequest, op, refresh, usePoll } from "../base/api.js";
import { list, time } from "../base/format.js";
import { useNames, userOf, withName } from "../base/known.js";
import { setParameters, useRoute } from "../base/route.js";
import { Field } from "../parts/form.js";
import { Badge, Name, Note, Polled, Section } from "../parts/parts.js";
import { Table } from "../parts/table.js";

function subjectOf({ first_missing, partial, seq, path, to, detail }) {
  if (first_missing) return `${partial ? "some of the " : ""}records ${first_missing} to ${seq} are in no node's log`;
  return html`<${Name} text=${[path, to].filter(Boolean).join(" → ")} /><small><${Name} text=${detail} /></small>`;
}

const operationOf = ({ op: name, result }) =>
  html`${name} ${result !== "ok" && html`<${Badge} word=${result ?? "incomplete"} tone="warn" />`}`;

const columnsWith = (nameOf) => [
  { heading: "Time", kind: "nowrap", cell: (record) => time(record.time) },
  { heading: "Client", kind: "nowrap", cell: (record) => record.client },
  {
    heading: "User",
    cell: (record) => html`<${Name} text=${withName(record.principal ?? record.user, nameOf(userOf(record)))} />`,
  },
  { heading: "Operation", kind: "nowrap", cell: operationOf },
  { heading: "What", kind: "grow", cell: subjectOf },
];

const operations = [
  ["", "All"],
  ["remove,rename", "Removals and renames"],
  ["create,link", "New names"],
  ["setattr", "Permissions and owners"],
  ["open", "Opens"],
  ["refused", "Refusals"],
  ["admin", "Administrators"],
];

/** Audit searches only on request, because every node has to read its log. */
export function Audit({ volume }) {
  const { below = "", user = "", op: kinds = "" } = useRoute().parameters;
  const [typed, setTyped] = useState({ below, user, op: kinds });
  const poll = usePoll(op.Audit.of(volume.name).url({ path: below.trim(), user: user.trim(), op: kinds }), onRequest);
  const columns = columnsWith(useNames(poll.data?.records?.map(userOf)));
  const field = (key) => ({ value: typed[key], onInput: (value) => setTyped({ ...typed, [key]: value }) });

  function submit(event) {
    event.preventDefault();
    setParameters(typed);
    refresh(); // in case the search is the same
  }
  const show = ({ records, missing, more }) => html`
    ${missing && html`<${Note} tone="warn" text="the log on ${list(missing)} could not be searched" />`}
    <${Table} label="Records of the audit log" columns=${columns} rows=${records?.toReversed() ?? []}
      none="No records" advice="An export has records only once you turn on its audit log." />
    ${more && html`<p class="muted">These are the newest matches. Narrow the search to find older ones.</p>`}
  `;
  return html`
    <${Section} title="Audit log">
      <form class="entry" onSubmit=${submit}>
        <${Field} label="Path in the volume" ...${field("below")} />
        <${Field} label="UID or name" ...${field("user")} />
        <${Field} label="Operations" options=${operations} ...${field("op")} />
        <button>Search the log</button>
      </form>
      <${Polled} poll=${poll}>${show}<//>
    <//>
  `;
}
