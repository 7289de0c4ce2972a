// The reports of failovers and moves, as in `holdfast events failovers`.

import { html, useState } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { count, duration, time } from "../base/format.js";
import { href } from "../base/route.js";
import { Badge, Bar, Empty, Link, Polled, Prose, Section } from "../parts/parts.js";
import { hourBefore } from "../parts/period.js";
import { Table, usePages } from "../parts/table.js";

/** useFailovers polls the reports of a volume or group, or of all. A `limit` of 0 means none. */
export const useFailovers = (name = "", limit = 0) => usePoll(op.Failovers.url({ name, limit }), { every: 5 });

const phaseColors = ["detection", "election", "catch-up", "address"];
const colorOf = (phase) => (phaseColors.indexOf(phase.name) + 5) % 5;

function Timeline({ phases }) {
  return html`
    <div class="timeline" aria-hidden="true">
      ${phases.map((p) => html`<span class="series-${colorOf(p)}" style=${{ flexGrow: String(p.took_ns) }} />`)}
    </div>
    <ol class="phases" aria-label="Timeline">
      ${phases.map((p) => html`<li class="key series-${colorOf(p)}">${p.name} <b>${duration(p.took_ns)}</b></li>`)}
    </ol>
  `;
}

function Waits({ failover: { clients = [], client_count, median_wait_ns, late_clients, last_return_ns } }) {
  const bar = (client) => html`${client.address}<${Bar} fraction=${client.waited_ns / clients[0].waited_ns} />`;
  const columns = [
    { heading: "Client", kind: "grow", cell: bar },
    { heading: "Waited", kind: "number", cell: (client) => `at most ${duration(client.waited_ns)}` },
  ];
  const sentences = [
    client_count > 0
      ? `${count(client_count, "client")} waited; the median is at most ${duration(median_wait_ns)}.`
      : "No client is known to have waited.",
    late_clients > 0 &&
      `${count(late_clients, "client")}, idle or held up, returned later; the last after ${duration(last_return_ns)}.`,
    client_count > clients.length && "The longest waits follow.",
  ];
  return html`
    <p>${sentences.filter(Boolean).join(" ")}</p>
    ${clients.length > 0 && html`<${Table} label="Clients' waits" columns=${columns} rows=${clients} first=${5} />`}
  `;
}

function Details({ failover }) {
  const { volume, group, from, cause, by, phases } = failover;
  const charts = (kind, name) => html`
    <a href=${href([`${kind}s`, name, "history"], hourBefore(failover.time))}>The hour before on ${kind} ${name}</a>
  `;
  return html`
    <p><${Prose} text=${cause + (by ? ` (${by})` : "")} /></p>
    <p class="tools links">
      ${volume ? charts("volume", volume) : html`<span>See <${Link} kind="groups" name=${group} /></span>`}
      ${from && charts("node", from)}
    </p>
    ${phases && html`<${Timeline} phases=${phases} />`}
    ${volume && html`<${Waits} failover=${failover} />`}
  `;
}

function Report({ failover, expanded }) {
  const { volume, group, from, to, planned, at_least, outage_ns, unfinished } = failover;
  const [chosen, choose] = useState();
  const open = chosen ?? expanded;
  const route = from === to ? `resumed on ${to}` : `from ${from} to ${to}`;
  return html`
    <details class="report" open=${open} onToggle=${({ target }) => target.open !== open && choose(target.open)}>
      <summary>
        <span class="muted">${time(failover.time)}</span>
        <${Badge} word=${planned ? "move" : "failover"} tone=${planned ? "plain" : "warn"} />
        <span class="grow"><b>${volume || group}</b> ${route}</span>
        <span>outage <b>${at_least && "at least "}${duration(outage_ns)}${unfinished && " so far"}</b></span>
      </summary>
      ${open && html`<${Details} failover=${failover} />`}
    </details>
  `;
}

function Reports({ all, first }) {
  const [shown, more] = usePages(all, first);
  if (all.length === 0) return html`<${Empty} title="Nothing has failed over or moved yet" />`;
  const reports = shown.map(
    (failover, i) => html`<${Report} key=${failover.id} failover=${failover} expanded=${i === 0} />`,
  );
  return html`<div>${reports}</div>${more}`;
}

export const Failovers = ({ poll, first = 5, tools }) => html`
  <${Section} title="Failovers and moves" tools=${tools}>
    <${Polled} poll=${poll}>${(all) => html`<${Reports} all=${all} first=${first} />`}<//>
  <//>
`;

export const AllFailovers = () => html`<${Failovers} poll=${useFailovers()} first=${25} />`;
