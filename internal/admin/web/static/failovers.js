// The reports of failovers and moves, as in `holdfast events failovers`.

import { html, useState } from "./lib.js";
import { url, usePoll } from "./api.js";
import { count, duration, time } from "./format.js";
import { Badge, Bar, Link, Polled, Prose, Section, Table, usePages } from "./parts.js";

/** useFailovers polls the reports of a volume or group, or of all. A `limit` of 0 means none. */
export const useFailovers = (name = "", limit = 0) => usePoll(url`/v1/failovers?name=${name}&limit=${limit}`, 4);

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

function Details({ failover: f }) {
  const clients = f.clients ?? [];
  const columns = [
    ["Client", (c) => html`${c.address}<${Bar} fraction=${c.waited_ns / clients[0].waited_ns} />`, "grow"],
    ["Waited", (c) => "at most " + duration(c.waited_ns), "number"],
  ];
  return html`
    <p><${Prose} text=${f.cause + (f.by ? ` (${f.by})` : "")} /> See <${Link} kind=${f.volume ? "volumes" : "groups"} name=${f.volume || f.group} />.</p>
    ${f.phases && html`<${Timeline} phases=${f.phases} />`}
    ${f.client_count > 0 && html`<p>${count(f.client_count, "client")} waited; the median is at most ${duration(f.median_wait_ns)}.${f.client_count > clients.length && " The longest waits follow."}</p>`}
    ${f.volume && html`<${Table} label="Clients' waits" columns=${columns} rows=${clients} first=${5} none="No client is known to have waited." />`}
    ${f.late_clients > 0 && html`<p>${count(f.late_clients, "client")}, idle or held up, returned later; the last after ${duration(f.last_return_ns)}.</p>`}
  `;
}

function Report({ failover: f, expanded }) {
  const [chosen, choose] = useState();
  const open = chosen ?? expanded;
  return html`
    <details class="report" open=${open} onToggle=${(e) => e.target.open !== open && choose(e.target.open)}>
      <summary>
        <span class="muted">${time(f.time)}</span>
        <${Badge} word=${f.planned ? "move" : "failover"} tone=${f.planned ? "plain" : "warn"} />
        <span class="grow"><b>${f.volume || f.group}</b> ${f.from === f.to ? `resumed on ${f.to}` : `from ${f.from} to ${f.to}`}</span>
        <span>outage <b>${f.at_least && "at least "}${duration(f.outage_ns)}${f.unfinished && " so far"}</b></span>
      </summary>
      ${open && html`<${Details} failover=${f} />`}
    </details>
  `;
}

function Reports({ all, first }) {
  const [shown, more] = usePages(all, first);
  if (all.length === 0) return html`<p class="muted">Nothing has failed over or moved yet.</p>`;
  return html`${shown.map((f, i) => html`<${Report} key=${f.id} failover=${f} expanded=${i === 0} />`)} ${more}`;
}

export const Failovers = ({ poll, first = 5, title = "Failovers and moves", tools }) =>
  html`<${Section} title=${title} tools=${tools}><${Polled} poll=${poll}>${(all) => html`<${Reports} all=${all} first=${first} />`}<//><//>`;

export const FailoversView = () => html`<h1>Failovers and moves</h1><${Failovers} poll=${useFailovers()} first=${25} title="Newest first" />`;
