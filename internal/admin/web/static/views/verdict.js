// The first thing on the page: is the data safe, are clients served, and what is to be done?

import { html, useContext } from "../base/lib.js";
import { count, duration, list, time, visible } from "../base/format.js";
import { Act } from "../parts/dialog.js";
import { Badge, Cluster, Link, Manual, Marked, Prose, isolated, toneOf, useRights } from "../parts/parts.js";
import { usePages } from "../parts/table.js";
import { remediesOf } from "../actions/remedies.js";

const nameOf = ({ name }) => name;
const names = (all) => list(all.map(nameOf), 3);
const concerns = (alert, volume) => alert.volume === volume || alert.affects?.includes(volume);
const unknown = ["plain", "Unknown"];

function clientsAnswer({ volumes, groups: allGroups = [], alerts: allAlerts = [] }) {
  // A full volume still responds, unless its writes are waiting.
  const aboutSpace = (alert) => ["volume-full", "size-limit"].includes(alert.code);
  const waits = (alert) =>
    volumes?.some(({ name, down, space }) => (down || space?.writes_wait) && concerns(alert, name));
  const alerts = allAlerts.filter((alert) => !aboutSpace(alert) || waits(alert));
  const groups = allGroups.filter((group) => group.state !== "off");
  const all = [...(volumes ?? []), ...groups];
  const outage = (kind, service) => alerts.some((alert) => alert.severity === "down" && alert[kind] === service.name);
  const down = [
    ...(volumes ?? []).filter(
      (volume) =>
        volume.safety === "down" || outage("volume", volume) || outage("group", { name: volume.group ?? null }),
    ),
    ...groups.filter((group) => outage("group", group) || !["running", "unmanaged", "unknown"].includes(group.state)),
  ];
  const unsure = all.filter((service) => service.serving === false || service.state === "unknown");
  const full = all.filter((service) => service.space?.full || service.space?.at_size);
  const others = all.filter((service) => !down.includes(service) && !unsure.includes(service));
  if (down.length && others.length)
    return ["bad", "Partly", `No response from ${names(down)}. Still served: ${names(others)}.`];
  if (down.length) return ["bad", "No", `No response from ${names(down)}.`];
  if (alerts.some((alert) => alert.severity === "down")) return ["bad", "Not all", "See the first alert."];
  if (unsure.length) return [...unknown, `This node cannot see ${names(unsure)}.`];
  if (full.length) return ["bad", "Partly", `No space is left for new data in ${names(full)}.`];
  if (alerts.some((alert) => alert.code === "shut-out")) return ["warn", "Partly", "Some new clients cannot connect."];
  if (all.length === 0) return ["plain", "Nothing to serve", allGroups.length ? "Everything is stopped." : ""];
  const clients = all.reduce((sum, service) => sum + (service.client_count ?? 0), 0);
  const what = [
    volumes?.length && count(volumes.length, "volume"),
    groups.length && count(groups.length, "failover group"),
  ];
  return ["good", "Yes", `${list(what.filter(Boolean))}${volumes?.length ? `, ${count(clients, "client")}` : ""}.`];
}

function currentCopies({ one_copy, safety, replicas, faults }) {
  if (one_copy) return 1;
  const copies = replicas.filter((replica) => !replica.witness);
  if (safety === "safe") return copies.filter((copy) => !copy.learner).length;

  const damaged = (copy) => faults?.some((fault) => fault.kind === "replica-damaged" && fault.node === copy.node);
  return copies.filter((copy) => copy.active && copy.in_sync && !damaged(copy)).length;
}

function dataAnswer({ volumes: listed, groups }) {
  const all = listed ?? [];
  const volumes = all.filter((volume) => !volume.group);
  const lost = all.filter((volume) => volume.lost_files?.length);
  const unsure = volumes.filter((volume) => !volume.serving);
  if (lost.length) return ["bad", "Partly lost", `Some files of ${names(lost)} cannot be read.`];
  if (unsure.length) {
    const holders = list([...new Set(unsure.flatMap((volume) => volume.members ?? []))]);
    const loses = unsure.some((volume) => volume.durability) ? "at most the last moments of writes" : "nothing";
    return [
      "plain",
      "Not verified",
      `An outage loses ${loses} as long as the disks of ${holders} survive, ` +
        `but ${names(unsure)} cannot be checked now.`,
    ];
  }
  if (!all.length && !groups) return ["plain", "No data", "There are no volumes yet."];
  if (!volumes.length) return ["plain", "Not replicated here", "It depends on the storage of the failover groups."];

  const least = Math.min(...volumes.map(currentCopies));
  const rest = all.length > volumes.length ? " Volumes on failover groups depend on their storage." : "";
  if (least < 2) {
    const single = volumes.filter((volume) => currentCopies(volume) < 2);
    return ["risk", "One copy", `Only one disk has the newest data of ${names(single)}.${rest}`];
  }
  return [
    volumes.every((volume) => volume.safety === "safe") ? "good" : "warn",
    "Yes",
    `At least ${least} copies of every ${rest ? "replicated " : ""}volume are up to date.${rest}`,
  ];
}

function toleranceAnswer({ tolerance, verdict }) {
  if (!tolerance) return verdict.severity === "down" ? ["bad", "None", "There is an outage already."] : unknown;
  if (tolerance.nodes === 0) return ["risk", "None", "The next failure can cause an outage."];
  const nodes = tolerance.nodes === 1 ? "one node" : `${tolerance.nodes} nodes`;
  const orZone = tolerance.zone ? " or any one zone" : "";
  return ["good", count(tolerance.nodes, "node"), `Any ${nodes}${orZone} can fail without an outage.`];
}

const Answer = ({ question, answer: [tone, word, detail] }) => html`
  <div class="answer ${tone}">
    <dt>${question}</dt>
    <dd><strong>${word}</strong> ${detail}</dd>
  </div>
`;

/** headlineOf returns the verdict's text. That of an empty cluster names a command. */
function headlineOf({ verdict, volumes, groups }) {
  const isEmpty = verdict.severity === "ok" && !volumes?.length && !groups?.length;
  return isEmpty ? "the cluster is ready for its first volume" : verdict.text;
}

export function Verdict() {
  const { status, old, at } = useContext(Cluster);
  const { severity } = status.verdict;
  const text = headlineOf(status);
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

const restartAdvice =
  "on its machine, `systemctl start holdfast` starts it, and `journalctl -u holdfast` shows its log";

/** withButtons replaces each command in a remedy with the label of its button. */
function withButtons(remedy, actions) {
  function replace(cited, verb, line) {
    const action = actions.find(({ advisedAs }) => advisedAs === line);
    const choose = { "run ": "choose ", "Run ": "Choose " }[verb] ?? "";
    return action ? `${choose}“${action.label}”` : cited;
  }
  return remedy.replace(/(\b[Rr]un )?`([^`]*)`/g, replace);
}

function Alert({ alert }) {
  const { status } = useContext(Cluster);
  const may = useRights();
  const remedies = remediesOf(status, alert);
  const offered = remedies.filter((step) => !step.href && may(step.operation));
  const remedy = withButtons(alert.remedy ?? "", offered);
  const subject = ["volume", "group", "node"].find((kind) => alert[kind]);
  const link = subject && html`<${Link} kind="${subject}s" name=${alert[subject]} />`;
  const silent =
    subject === "node" && status.nodes.some(({ name, state }) => name === alert.node && state === "unresponsive");
  const fact = alert.volume
    ? html`Volume ${link}: <strong>${visible(alert.text)}.</strong>`
    : html`<strong><${Prose} text=${alert.text.replaceAll("`", "'")} /></strong>`;
  const button = (step) =>
    step.href ? html`<a class="button" href=${step.href}>${step.label}</a>` : html`<${Act} action=${step} />`;
  const details =
    alert.detail &&
    !alert.names_cause &&
    html`<details><summary>Details</summary><p><${Marked} text=${alert.detail} /></p></details>`;
  return html`
    <p>
      ${fact}
      ${alert.for_ns > 1e9 && html` <span class="muted">For ${duration(alert.for_ns)}.</span>`}
      ${subject && !alert.volume && html` <span class="muted">See ${subject} ${link}.</span>`}
    </p>
    ${remedy && html`<p class="remedy"><b>What to do:</b> <${Prose} text=${remedy} /></p>`}
    ${silent && html`<p class="remedy muted"><${Prose} text=${restartAdvice} /></p>`}
    <div class="tools remedies">${remedies.map(button)}<${Manual} link="reference/alerts#${alert.code}" /></div>
    ${details}
  `;
}

function FoldedAlerts({ alerts: [first, ...others] }) {
  const likewise = html`
    <details>
      <summary>Likewise for ${list(others.map((alert) => alert.volume))}</summary>
      ${others.map((alert) => html`<div class="likewise"><${Alert} alert=${alert} /></div>`)}
    </details>
  `;
  return html`
    <li class="alert ${toneOf(first.severity)}">
      <${Badge} word=${first.severity} />
      <div><${Alert} alert=${first} />${others.length > 0 && likewise}</div>
    </li>
  `;
}

/** Alerts shows alerts, worst first. Those that differ only in their volume are folded. */
export function Alerts({ alerts = [] }) {
  const kinds = new Map();
  for (const alert of alerts) {
    const key = [alert.code, alert.severity, alert.node, alert.volume ? "" : alert.group + alert.text].join();
    kinds.set(key, [...(kinds.get(key) ?? []), alert]);
  }
  const [shown, more] = usePages([...kinds], 8);
  if (alerts.length === 0) return null;

  const items = shown.map(([key, alike]) => html`<${FoldedAlerts} key=${key} alerts=${alike} />`);
  return html`<ul class="alerts" aria-label="Alerts">${items}</ul>${more}`;
}
