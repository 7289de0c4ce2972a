// A volume's backup jobs and mirrors.

import { html } from "./lib.js";
import { duration, time } from "./format.js";
import { Badge, Name, Prose, Section, Table } from "./parts.js";

function State({ job }) {
  const late = job.age_ns > job.max_age_ns;
  const word = job.error ? "failed" : late ? "late" : job.newest ? "ok" : "waiting";
  const detail = job.error ?? job.progress;
  return html`<${Badge} word=${word} tone=${{ ok: "good", waiting: "plain" }[word] ?? "bad"} /> ${detail && html`<small><${Prose} text=${detail} /></small>`}`;
}

const newest = (job) => (job.newest ? time(job.newest) : "none known");

export function Offsite({ volume: v }) {
  const backups = [
    ["Job", (b) => b.name],
    ["Repository", (b) => html`<${Name} text=${b.location} />`],
    ["Newest backup", (b) => newest(b) + (b.locked_until ? `, locked until ${time(b.locked_until)}` : "")],
    ["State", (b) => html`<${State} job=${b} />`],
  ];
  const mirrors = [
    ["Export", (m) => html`<${Name} text=${m.export} />`],
    ["This side", (m) => (m.read_only ? "read-only" : "writable")],
    ["Lag", (m) => duration(m.age_ns)],
    ["State", (m) => html`<${State} job=${m} />`],
  ];
  const restores = [
    ["From export", (r) => html`<${Name} text=${r.export} />`],
    ["Progress", (r) => r.progress],
  ];
  return html`
    ${v.restores && html`<${Section} title="Restores"><${Table} label="List of running restores" columns=${restores} rows=${v.restores} /><//>`}
    ${v.backups && html`<${Section} title="Backups"><${Table} label="List of backup jobs" columns=${backups} rows=${v.backups} /><//>`}
    ${v.mirrors && html`<${Section} title="Mirrors"><${Table} label="List of mirrors" columns=${mirrors} rows=${v.mirrors} /><//>`}
  `;
}
