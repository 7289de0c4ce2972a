// The view of one failover group.

import { html, useContext } from "./lib.js";
import { number, time } from "./format.js";
import { Badge, Bar, Cluster, Facts, Link, NotFound, Section, Table } from "./parts.js";
import { Act, Move, Retry } from "./actions.js";
import { Events } from "./events.js";
import { Failovers, useFailovers } from "./failovers.js";
import { Resources } from "./map.js";
import { Alerts } from "./verdict.js";

const lines = (all) => all?.length > 0 && all.map((line) => html`<div>${line}</div>`);

const drbdColumns = [
  ["Resource", (d) => d.resource],
  ["Node", (d) => d.node],
  ["Role", (d) => d.role],
  ["Disk", (d) => d.disk && html`<${Badge} word=${d.disk} tone=${d.disk === "UpToDate" ? "good" : "warn"} />`],
  ["Replication", (d) => html`${d.replication} ${d.percent && html`${number(d.percent)} %<${Bar} fraction=${d.percent / 100} />`}`, "grow"],
];

export function GroupView({ name }) {
  const { status } = useContext(Cluster);
  const g = status.groups?.find((g) => g.name === name);
  const failovers = useFailovers(name);
  if (!g) return html`<${NotFound} kind="failover group" name=${name} />`;
  const volumes = status.volumes?.filter((v) => v.group === name);
  const facts = [
    ["Resources", html`<${Resources} group=${g} />`],
    ["Volumes", lines(volumes?.map((v) => html`<${Link} kind="volumes" name=${v.name} />`))],
    ["Problem", g.problem],
    ["Next", g.plan],
    ["Kept from running twice by", g.guard],
    ["Monitors", lines(g.monitors)],
    ["Obstacles", lines(g.obstacles)],
    ["Failures", lines(g.failures?.map((f) => `on node ${f.node}: ${f.why}`))],
  ];
  return html`
    <div class="heading">
      <h1>Failover group ${name}</h1>
      <${Badge} word=${g.state} />
      <span class="muted grow">${g.node && html`on node <${Link} kind="nodes" name=${g.node} /> since ${time(g.since)}`}</span>
      <div class="tools">
        ${g.failures && html`<${Act} label="Retry" about=${name} dialog=${html`<${Retry} group=${g} />`} />`}
        <${Act} label="Move" about=${name} dialog=${html`<${Move} group=${g} />`} />
      </div>
    </div>
    <${Alerts} alerts=${status.alerts?.filter((a) => a.group === name)} />
    <${Section} title="State"><${Facts} facts=${facts} /><//>
    ${g.drbd && html`<${Section} title="DRBD"><${Table} label="DRBD copies" columns=${drbdColumns} rows=${g.drbd} /><//>`}
    <${Failovers} poll=${failovers} />
    <${Events} about=${(e) => e.group === name} />
  `;
}
