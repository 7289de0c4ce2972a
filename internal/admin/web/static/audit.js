// A search of a volume's audit log, as in `holdfast audit`.

import { html, useState } from "./lib.js";
import { signals, url, usePoll } from "./api.js";
import { command, list, time } from "./format.js";
import { Badge, Name, Polled, Section, Table } from "./parts.js";
import { Field, useFields } from "./actions.js";

function what(r) {
  if (r.first_missing) return `${r.partial ? "some of the " : ""}records ${r.first_missing} to ${r.seq} are in no node's log`;
  return html`<${Name} text=${[r.path, r.to].filter(Boolean).join(" → ")} /> <small><${Name} text=${r.detail ?? ""} /></small>`;
}

const columns = [
  ["Time", (r) => time(r.time), "nowrap"],
  ["Client", (r) => r.client, "nowrap"],
  ["User", (r) => html`<${Name} text=${r.principal ?? r.user ?? ""} />`],
  ["Operation", (r) => html`${r.op} ${r.result !== "ok" && html`<${Badge} word=${r.result ?? "incomplete"} tone="warn" />`}`, "nowrap"],
  ["What", what, "grow"],
];

const ops = [["", "All"], ["remove,rename", "Removals and renames"], ["create,link", "New names"], ["setattr", "Permissions and owners"], ["open", "Opens"], ["refused", "Refusals"], ["admin", "Administrators"]];

/** Audit searches only on request, because every node has to read its log. */
export function Audit({ volume }) {
  const [f, field] = useFields({ path: "", user: "", op: "" });
  const [q, search] = useState();
  const poll = usePoll(q ? url`/v1/volumes/${volume}/audit?path=${q.path}&user=${q.user}&op=${q.op}` : null, 3600, { timeout: 120000 });
  function submit(event) {
    event.preventDefault();
    search({ path: f.path.trim(), user: f.user.trim(), op: f.op });
    signals.dispatchEvent(new Event("changed")); // repeats the same search
  }
  const show = (found) => html`
    ${found.missing && html`<p class="note warn">The log on ${list(found.missing)} could not be searched.</p>`}
    <${Table} label="Records of the audit log" columns=${columns} rows=${found.records.toReversed()} id=${(r) => r.seq} first=${10} none="No record matches. Only exports with the setting audit have records." />
    <p class="muted">
      ${found.more && "These are the newest matches. "}From a shell:
      <code>${command("audit", volume, q.path, q.user && ["--user", q.user], q.op && ["--op", q.op])}</code>
    </p>
  `;
  return html`
    <${Section} title="Audit log">
      <form class="entry" onSubmit=${submit}>
        <${Field} label="Path in the volume" placeholder="/home/x/thesis.tex" ...${field("path")} />
        <${Field} label="UID, principal or administrator" ...${field("user")} />
        <${Field} label="Operations" options=${ops} ...${field("op")} />
        <button>Search the log</button>
      </form>
      ${q && html`<${Polled} poll=${poll}>${show}<//>`}
    <//>
  `;
}
