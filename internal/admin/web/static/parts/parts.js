// Building blocks that the views share.

import { createContext, html, useContext, useId, useState } from "../base/lib.js";
import { op, refresh, usePoll } from "../base/api.js";
import { bytes, duration, sentence, time, visible } from "../base/format.js";
import { href } from "../base/route.js";

/** Cluster provides the latest `status`, the `session`, whether the status is `old`, and `open`. */
export const Cluster = createContext();

/** useRights returns a function that says whether the user may call an operation. */
export function useRights() {
  const { session } = useContext(Cluster);
  return (operation) => Boolean(session.rights?.includes(operation?.right));
}

/** useConfig polls the configuration. It can have megabytes, so only a new revision is fetched. */
export function useConfig() {
  const { status } = useContext(Cluster);
  return usePoll(op.Config.url(), { every: 10, version: status.revision });
}

/** useEvents is like useConfig for the events that match some options. */
export function useEvents(options) {
  const { status } = useContext(Cluster);
  return usePoll(op.Events.url(options), { every: 5, keep: true, version: status.newest_event });
}

/** tones maps the API's words for severity, safety and state to the page's four colors. */
const tones = {
  good: ["ok", "safe", "up", "self", "running", "valid"],
  warn: ["attention", "reduced", "starting", "stopping", "unmanaged", "standby", "warning"],
  risk: ["at risk", "one copy"],
  bad: [
    "down",
    "unresponsive",
    "waiting",
    "refuses",
    "expired",
    "old keys",
    "newer keys",
    "cut off",
    "removed",
    "critical",
    "problem",
    "failed",
    "absent",
    "foreign",
    "hung",
    "late",
  ],
};

export const toneOf = (word) => Object.keys(tones).find((tone) => tones[tone].includes(word)) ?? "plain";

export const Badge = ({ word, tone = toneOf(word) }) => html`<span class="badge ${tone}">${word}</span>`;

export function volumeState(volume) {
  if (volume.down) return "down";
  return volume.one_copy ? "one copy" : volume.safety;
}

/** isolated reports whether the status is only the view of a node that reaches no other. */
export const isolated = (status) => ["cut off", "removed"].includes(status.verdict.severity);

export const responds = (node) => node.state === "up" || node.state === "self";

export function nodeState(node) {
  const words = { unresponsive: "not responding", refuses: "rejects certificate", expired: "certificate expired" };
  if (!responds(node)) return { word: words[node.state] ?? node.state, tone: toneOf(node.state) };
  if (node.leaving) return { word: "being removed", tone: "warn" };
  return { word: node.standby ? "standby" : "up" };
}

/** Link leads to the view of a volume, group or node. */
export const Link = ({ kind, name, tab }) => html`<a href=${href([kind, name, tab])}>${name}</a>`;

/** Name shows text that a client chose. */
export const Name = ({ text = "" }) => html`<bdi class="name">${visible(text)}</bdi>`;

export const ExportLink = ({ volume, path }) =>
  html`<a href=${href(["volumes", volume, "exports"], { path })}><${Name} text=${path} /></a>`;

/** Marked shows one of Holdfast's own messages, in which backquotes mark commands. */
export const Marked = ({ text }) =>
  visible(text)
    .split("`")
    .map((part, i) => (i % 2 ? html`<code>${part}</code>` : part));

/** Prose is like Marked, and makes the message a sentence. */
export const Prose = ({ text }) => html`<${Marked} text=${sentence(text)} />`;

export const Note = ({ tone = "", text }) => html`<p class="note ${tone}"><span><${Prose} text=${text} /></span></p>`;

/** Title heads a view. Its children say what state the subject is in. */
export const Title = ({ text, tools, children }) => html`
  <div class="heading title">
    <h1>${text}</h1>
    <span class="muted state">${children}</span>
    <div class="tools">${tools}</div>
  </div>
`;

/** Tabs shows links, each with its `label` and `path`, and marks the `current` one. */
export function Tabs({ label, tabs, current }) {
  const link = (tab) =>
    html`<a href=${href(tab.path)} aria-current=${tab === current ? "page" : undefined}>${tab.label}</a>`;
  return html`<nav class="tabs" aria-label=${label}>${tabs.map(link)}</nav>`;
}

/**
 * TabbedView shows the `tabs` of the object at `path`. The current tab's `View` gets the other
 * props.
 */
export function TabbedView({ path, tabs, tab, ...props }) {
  const linked = tabs.map((entry) => ({ ...entry, path: [...path, entry.key] }));
  const current = linked.find(({ key }) => key === tab) ?? linked[0];
  return html`<${Tabs} label="Tabs" tabs=${linked} current=${current} /><${current.View} ...${props} />`;
}

export function Section({ title, about, tools, children }) {
  const id = useId();
  return html`
    <section class="card" aria-labelledby=${id}>
      <div class="heading">
        <div class="caption">
          <h2 id=${id}>${title}</h2>
          ${about && html`<p class="muted">${about}</p>`}
        </div>
        <div class="tools">${tools}</div>
      </div>
      ${children}
    </section>
  `;
}

/** Empty stands in for content that does not exist. Its children say why, or what to do. */
export const Empty = ({ title, children }) =>
  html`<div class="empty"><b>${title}</b>${children && html`<p>${children}</p>`}</div>`;

export const Loading = () => html`
  <div class="loading" aria-busy="true"><span class="hidden">Loading…</span><i /><i /><i /></div>
`;

// Anyone can send a link, whose words must not pass for a command that the cluster advises.
const quotesAddress = (error) => [400, 404, 409].includes(error.status);

export const Failed = ({ error }) => html`
  <div class="empty failed">
    <b>${error.status === 403 ? "Your role does not allow this" : "This could not be loaded"}</b>
    <p><${quotesAddress(error) ? Name : Marked} text=${sentence(error.message)} /></p>
    ${error.status !== 403 && html`<button type="button" onClick=${refresh}>Try again</button>`}
  </div>
`;

/** Polled shows the result of usePoll. If the last attempt failed, it marks the data as old. */
export function Polled({ poll: { data, error, at }, children: show }) {
  if (!data) return error ? html`<${Failed} error=${error} />` : html`<${Loading} />`;
  return html`
    ${error && html`<p class="note warn">Old data from ${time(at)}: ${visible(error.message)}.</p>`}
    <div class="stack ${error ? "old" : ""}">${show(data)}</div>
  `;
}

/** Facts shows [term, value] pairs, and omits those without a value. */
export const Facts = ({ facts }) => html`
  <dl class="facts">
    ${facts.filter(([, value]) => value).map(([term, value]) => html`<dt>${term}</dt><dd>${value}</dd>`)}
  </dl>
`;

/** Bar shows a fraction. It only repeats the text beside it. */
export function Bar({ fraction, tone = "" }) {
  const width = `${Math.min(fraction || 0, 1) * 100}%`;
  return html`<span class="bar ${tone}" aria-hidden="true"><span style=${{ width }} /></span>`;
}

/** Used shows an amount and, if there is one, its limit. */
export function Used({ used, limit, format = bytes, full }) {
  if (!limit) return format(used);
  const tone = full || used / limit >= 0.9 ? "bad" : "";
  return html`${format(used)} of ${format(limit)} <${Bar} fraction=${used / limit} tone=${tone} />`;
}

export const DiskSpace = ({ disk, full }) =>
  html`<${Used} used=${disk.total_bytes - disk.free_bytes} limit=${disk.total_bytes} full=${full} />`;

export function forecastText(forecast) {
  if (!forecast) return "needs 8 days of history";
  if (!(forecast.bytes_per_day > 0)) return "no lasting growth";

  const growth = `grows by ${bytes(forecast.bytes_per_day)} a day`;
  if (!forecast.full_in_ns) return growth;
  const year = 365 * 864e11;
  const timeLeft = forecast.full_in_ns > year ? "more than a year" : `about ${duration(forecast.full_in_ns)}`;
  return `${growth}; full in ${timeLeft}`;
}

export function Copy({ text }) {
  const [said, say] = useState("");
  async function copy() {
    say(
      await navigator.clipboard.writeText(text).then(
        () => "Copied",
        () => "Not allowed",
      ),
    );
    setTimeout(() => say(""), 2000);
  }
  return html`<button type="button" onClick=${copy} aria-live="polite">${said || "Copy"}</button>`;
}

/** Download is a button that saves a text as a file. */
export function Download({ name, text }) {
  function save() {
    const link = document.createElement("a");
    link.href = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
    link.download = name;
    link.click();
    setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
  }
  return html`<button type="button" onClick=${save}>Download</button>`;
}

/** Command shows a command line, with a button that copies it. */
export const Command = ({ text }) =>
  html`<div class="command"><code>${visible(text)}</code><${Copy} text=${visible(text)} /></div>`;

/**
 * settingName turns volumes[main].exports[/data].clients into volume main › export /data › clients.
 */
function settingName(key) {
  const parts = key.match(/[^.[]+(\[.*?\](?=\.|$))?/g) ?? [key];
  return parts.map((part) => part.replace(/s?\[(.*)\]$/, " $1")).join(" › ");
}

/** valueLines gives each key of a mapping such as {name: a, keep: {last: 3}} its own line. */
function valueLines(value) {
  const text = visible(value);
  if (!text.startsWith("{")) return text;

  let depth = 0;
  function breakLine(token) {
    if (token.startsWith('"')) return token;
    if (token === "}") {
      depth--;
      return "";
    }
    if (token === "{") depth++;
    return `\n${"  ".repeat(Math.max(depth, 0))}`;
  }
  return text.replace(/"(\\.|[^"])*"|[{}]|, (?=\w+: )/g, breakLine).trim();
}

/** Diff shows changes to the configuration. */
export function Diff({ changes, more }) {
  function show(change) {
    const old = change.old ?? (change.op === "remove" ? "removed" : "");
    const next = change.new ?? (change.op === "add" ? "added" : "");
    return html`
      <li>
        <${Name} text=${settingName(change.key)} />
        ${old && html`<del class="bad">${valueLines(old)}</del>`}
        ${next && html`<ins class="good">${valueLines(next)}</ins>`}
        ${change.danger && html`<span class="danger warn"><${Prose} text=${change.danger} /></span>`}
      </li>
    `;
  }
  const omitted = more && html`<li>and ${more} more</li>`;
  return html`<ul class="diff" aria-label="Changes">${changes.map(show)}${omitted}</ul>`;
}

export const NotFound = ({ kind, name }) => html`
  <h1>Not found</h1>
  <${Empty} title=${html`There is no ${kind} named <${Name} text=${name} />`}><a href="#/">Go to the overview</a><//>
`;

/**
 * Manual links to a page or a section of the manual, such as "guide/mount#mount-for-a-database". It
 * opens in a tab of its own, so that a form keeps its values.
 */
export function Manual({ link }) {
  const address = link.replace(/#|$/, ".html$&");
  return html`<a class="manual" href="manual/${address}" target="_blank">Manual</a>`;
}
