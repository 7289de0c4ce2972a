// The first thing on the page: is the data safe, are clients served, and what is to be done?

import { html, useContext } from "./lib.js";
import { count, duration, list, time, visible } from "./format.js";
import { Badge, Cluster, Link, Prose, isolated, toneOf, usePages } from "./parts.js";

const names = (all) => list(all.map((x) => x.name), 3);
const unknown = ["plain", "Unknown"];

function clientsAnswer({ volumes, groups: allGroups = [], alerts = [] }) {
  const groups = allGroups.filter((g) => g.state !== "off");
  const all = [...(volumes ?? []), ...groups];
  const outage = (kind, x) => alerts.some((a) => a.severity === "down" && a[kind] === x.name);
  const down = [
    ...(volumes ?? []).filter((v) => v.safety === "down" || outage("volume", v) || outage("group", { name: v.group ?? null })),
    ...groups.filter((g) => outage("group", g) || !["running", "unmanaged", "unknown"].includes(g.state)),
  ];
  const unsure = all.filter((x) => x.serving === false || x.state === "unknown");
  const full = all.filter((x) => x.space?.full);
  const others = all.filter((x) => !down.includes(x) && !unsure.includes(x));
  if (down.length && others.length) return ["bad", "Partly", `No response from ${names(down)}. Still served: ${names(others)}.`];
  if (down.length) return ["bad", "No", `No response from ${names(down)}.`];
  if (alerts.some((a) => a.severity === "down")) return ["bad", "Not all", "See the first alert."];
  if (unsure.length) return [...unknown, `This node cannot see ${names(unsure)}.`];
  if (alerts.some((a) => a.code === "shut-out")) return ["warn", "Partly", "Some new clients cannot connect."];
  if (full.length) return ["warn", "Partly", `A full disk refuses new data in ${names(full)}.`];
  if (all.length === 0) return ["plain", "Nothing to serve", "No volume or failover group is in use."];
  const clients = all.reduce((sum, x) => sum + (x.client_count ?? 0), 0);
  const what = [volumes?.length && count(volumes.length, "volume"), groups.length && count(groups.length, "failover group")];
  return ["good", "Yes", `${list(what.filter(Boolean))}${volumes?.length ? `, ${count(clients, "client")}` : ""}.`];
}

function dataAnswer({ volumes: listed, groups }) {
  const all = listed ?? [];
  const volumes = all.filter((v) => !v.group);
  const lost = all.filter((v) => v.lost_files?.length);
  const unsure = volumes.filter((v) => !v.serving);
  if (lost.length) return ["bad", "Partly lost", `Some files of ${names(lost)} cannot be read.`];
  if (unsure.length) {
    const holders = list([...new Set(unsure.flatMap((v) => v.members ?? []))]);
    const loses = unsure.some((v) => v.durability) ? "at most the last moments of writes" : "nothing";
    return ["plain", "Not verified", `An outage loses ${loses} as long as the disks of ${holders} survive, but ${names(unsure)} cannot be checked now.`];
  }
  if (!all.length && !groups) return ["plain", "No data", "There are no volumes yet."];
  if (!volumes.length) return ["plain", "Not replicated here", "It depends on the storage of the failover groups."];
  const intact = (v, r) => !v.faults?.some((f) => f.kind === "replica-damaged" && f.node === r.node);
  const current = (v) => v.replicas.filter((r) => r.active && r.in_sync && !r.witness && intact(v, r)).length;
  const copies = (v) => (v.one_copy ? 1 : v.safety === "safe" ? v.replicas.filter((r) => !r.witness && !r.learner).length : current(v));
  const least = Math.min(...volumes.map(copies));
  const rest = all.length > volumes.length ? " Volumes on failover groups depend on their storage." : "";
  if (least < 2) return ["risk", "One copy", `Only one disk has the newest data of ${names(volumes.filter((v) => copies(v) < 2))}.${rest}`];
  return [volumes.every((v) => v.safety === "safe") ? "good" : "warn", "Yes", `At least ${least} copies of every ${rest ? "replicated " : ""}volume are up to date.${rest}`];
}

function toleranceAnswer({ tolerance: t, verdict }) {
  if (!t) return verdict.severity === "down" ? ["bad", "None", "There is an outage already."] : unknown;
  if (t.nodes === 0) return ["risk", "None", "The next failure can cause an outage."];
  return ["good", count(t.nodes, "node"), `Any ${t.nodes === 1 ? "one node" : `${t.nodes} nodes`}${t.zone ? " or any one zone" : ""} can fail without an outage.`];
}

const Answer = ({ question, answer: [tone, word, detail] }) => html`
  <div class="answer ${tone}">
    <dt>${question}</dt>
    <dd><strong>${word}</strong> ${detail}</dd>
  </div>
`;

export function Verdict() {
  const { status, old, at } = useContext(Cluster);
  const { severity, text } = status.verdict;
  const blind = old || isolated(status);
  return html`
    <div class="verdict ${old ? "plain" : toneOf(severity)}">
      <div class="headline" role="status">
        <h1>${old ? "Unknown" : severity}</h1>
        <p><${Prose} text=${old ? `the last verdict, at ${time(at)}, was ${severity.toUpperCase()}` : text} /></p>
      </div>
      <dl class="answers">
        <${Answer} question="Are clients served?" answer=${blind ? unknown : clientsAnswer(status)} />
        <${Answer} question="Is the data safe?" answer=${blind ? unknown : dataAnswer(status)} />
        <${Answer} question="Further failures it can take" answer=${blind ? unknown : toleranceAnswer(status)} />
      </dl>
    </div>
  `;
}

function Alert({ alert: a }) {
  const { status } = useContext(Cluster);
  const silent = !a.volume && !a.group && status.nodes?.find((n) => n.name === a.node && n.state === "unresponsive");
  const subject = ["volume", "group", "node"].find((kind) => a[kind]);
  return html`
    <p>
      ${a.volume && html`Volume <${Link} kind="volumes" name=${a.volume} />: `}
      <strong>${a.volume ? visible(a.text) + "." : html`<${Prose} text=${a.text.replaceAll("`", "'")} />`}</strong>
      ${a.for_ns > 1e9 && html` <span class="muted">For ${duration(a.for_ns)}.</span>`}
      ${subject && subject !== "volume" && html` <span class="muted">See ${subject} <${Link} kind=${subject + "s"} name=${a[subject]} />.</span>`}
    </p>
    ${a.remedy && html`<p class="remedy"><b>What to do:</b> <${Prose} text=${a.remedy} /></p>`}
    ${silent && html`<p class="remedy muted">On its machine, <code>systemctl start holdfast</code> starts it, and <code>journalctl -u holdfast</code> shows its log.</p>`}
    ${a.detail && !a.names_cause && html`<details><summary>Details</summary><p>${visible(a.detail)}</p></details>`}
  `;
}

/** Alerts shows alerts, worst first. Those that differ only in their volume are folded. */
export function Alerts({ alerts = [] }) {
  const kinds = new Map();
  for (const a of alerts) {
    const key = [a.code, a.severity, a.node, a.volume ? "" : a.group + a.text].join();
    kinds.set(key, [...(kinds.get(key) ?? []), a]);
  }
  const [shown, more] = usePages([...kinds], 8);
  if (alerts.length === 0) return null;
  return html`
    <ul class="alerts" aria-label="Alerts">
      ${shown.map(
        ([key, [first, ...others]]) => html`
          <li key=${key} class="alert ${toneOf(first.severity)}">
            <${Badge} word=${first.severity} />
            <div>
              <${Alert} alert=${first} />
              ${others.length > 0 &&
              html`
                <details>
                  <summary>Likewise for ${list(others.map((a) => a.volume))}</summary>
                  ${others.map((a) => html`<div class="likewise"><${Alert} alert=${a} /></div>`)}
                </details>
              `}
            </div>
          </li>
        `,
      )}
    </ul>
    ${more}
  `;
}
