// The frame of the page: login, navigation, and the status that all views share.

import { html, render, useContext, useEffect, useMemo, useRef, useState } from "./base/lib.js";
import { loadDeclarations, logIn, op, send, signals, usePoll } from "./base/api.js";
import { byName, duration, list, time } from "./base/format.js";
import { loadNetworks } from "./base/known.js";
import { useListener, useRoute } from "./base/route.js";
import { Act, Dialog } from "./parts/dialog.js";
import { Field } from "./parts/form.js";
import { Badge, Cluster, Loading, Manual, Note, Tabs, isolated } from "./parts/parts.js";
import { changeOwnPassword, finalizeUpgrade } from "./actions/cluster.js";
import { View, locate, sections } from "./views/index.js";

// A status is old after this many milliseconds even if no request has failed, as after sleep.
const maxAge = 7000;

// A node waits longer for the others while they are slow. maxAge still reveals one that is silent.
const statusPolling = { every: 1.5, timeout: 8, background: true };

/**
 * useAge renders its caller again once the time `at` is older than maxAge, and then every second.
 */
function useAge(at) {
  const [, tick] = useState();
  const age = Date.now() - at;
  useEffect(() => {
    const timer = setTimeout(() => tick({}), Math.max(maxAge - age, 1000));
    return () => clearTimeout(timer);
  });
  return age;
}

/**
 * otherPages lists the other data nodes' pages. A silent node does not report its page, so this
 * falls back to the last known one, and then to the node's address with this page's port.
 */
function otherPages(status) {
  if (!status?.nodes) return [];
  const known = new Map(JSON.parse(localStorage.pages ?? "[]"));
  const reported = status.nodes
    .map((n) => [n.name, n.state === "unresponsive" ? known.get(n.name) : n.page])
    .filter(([, page]) => page);
  localStorage.pages = JSON.stringify(reported);
  const guess = (n) => n.state === "unresponsive" && `https://${n.peer.replace(/\d+$/, location.port || 443)}/`;
  return status.nodes
    .filter((n) => n.role === "data" && n.name !== status.node)
    .map((n) => ({ name: n.name, page: new Map(reported).get(n.name), guess: guess(n) }))
    .filter(({ page, guess }) => page || guess);
}

/**
 * Elsewhere offers the other nodes' pages. The ticket saves a login, but a guess does not get it.
 */
function Elsewhere({ pages, ticket }) {
  const { status } = useContext(Cluster);
  function go({ page, guess }) {
    // The page of release 1.0 would take the view for a part of the ticket.
    const view = status.upgrade ? "" : location.hash.slice(1);
    location.assign(page ? `${page}#login=${ticket}${view}` : `${guess}#${view}`);
  }
  const buttons = pages.map((other) => html`<button onClick=${() => go(other)}>Open on node ${other.name}</button>`);
  return html`<span class="buttons">${buttons}</span>`;
}

/** Contact warns if the page has lost its node, or the node has lost the cluster. */
function Contact({ age }) {
  const { status, session, old, at } = useContext(Cluster);
  const { ticket } = usePoll("/v1/session", { every: 30, background: true }).data ?? session;
  const pages = otherPages(status);
  if (!old && !(status && isolated(status))) return null;

  const fact = old
    ? `No contact with ${status ? `node ${status.node}` : "the node"}, which serves this page.`
    : `Node ${status.node}, which serves this page, reaches no other node.`;
  const ago = duration(Math.round(age / 1000) * 1e9);
  const consequence = old
    ? `Everything below is old data from ${time(at)}, ${ago} ago. The other nodes may still be serving.`
    : "What it shows may be out of date.";
  return html`
    <div class="note bad sticky">
      <span><b role="alert">${fact}</b> ${status && consequence}</span>
      <${Elsewhere} pages=${pages} ticket=${ticket} />
    </div>
  `;
}

function Upgrade({ status }) {
  const { behind } = status.upgrade;
  return html`
    <p class="note">
      <span><b>The upgrade is not final,</b> and can be undone. ${behind && `Not upgraded: ${list(behind, 9)}.`}</span>
      ${!behind && html`<${Act} action=${finalizeUpgrade(status)} />`}
    </p>
  `;
}

/**
 * useDialogs returns the open dialogs, and a function that opens one. Closed ones may still be
 * working.
 */
function useDialogs() {
  const [opened, setOpened] = useState([]);
  const open = (action) => setOpened((all) => [...all, { action }]);
  const end = (entry) => setOpened((all) => all.filter((other) => other !== entry));
  return [
    opened.map((entry) => html`<${Dialog} key=${entry} action=${entry.action} onEnd=${() => end(entry)} />`),
    open,
  ];
}

/** inOrder sorts a status by name. The cluster lists a node that has replaced another last. */
function inOrder(status) {
  const sorted = (all) => (all ?? []).toSorted((a, b) => byName(a.name, b.name));
  return status && { ...status, nodes: sorted(status.nodes), volumes: sorted(status.volumes) };
}

const Health = ({ severity }) => html`
  <span role="status"><a href="#/" aria-label="The cluster is ${severity}"><${Badge} word=${severity} /></a></span>
`;

function Frame({ session, onLogOut }) {
  const { path, parameters } = useRoute();
  const [key = "", name, tab] = path;
  const { section, page } = locate(key);
  const { data, error, at } = usePoll(op.Status.url({ brief: true }), statusPolling);
  const status = useMemo(() => inOrder(data), [data]);
  const [dialogs, open] = useDialogs();
  const age = useAge(at ?? Date.now());
  useEffect(() => void loadNetworks(), []);

  // Browsers delay the timers of a hidden tab, so age alone means nothing there.
  const old = Boolean(error) || (age > maxAge && !document.hidden);
  const severity = old ? "unknown" : status?.verdict.severity;
  const title = [severity?.toUpperCase(), name ?? (key && page?.label), tab, status?.cluster, "Holdfast"];
  useEffect(() => {
    document.title = title.filter(Boolean).join(" · ");
  }, title);

  // After a link was followed, the keyboard continues in the new view, or in its bar of tabs.
  const main = useRef();
  const isFirstView = useRef(true);
  useEffect(() => {
    const keepsFocus = isFirstView.current || document.activeElement.closest("main nav, dialog");
    if (!keepsFocus) main.current.focus({ preventScroll: true });
    isFirstView.current = false;
    scrollTo(0, 0);
  }, [key, name, tab, parameters.path]);

  const onNode = status && ` · node ${status.node}`;
  return html`
    <${Cluster.Provider} value=${{ status, session, old, at, open }}>
      <header>
        <button class="skip" onClick=${() => main.current.focus()}>Skip to the content</button>
        <a class="brand" href="#/">
          <img src="icon.svg" alt="" width="26" height="26" />
          <b class=${status && "wide"}>Holdfast</b> <span>${status?.cluster}</span>
        </a>
        <${Tabs} label="Views" tabs=${sections} current=${section} />
        <div class="tools">
          ${severity && key && html`<${Health} severity=${severity} />`}
          <${Manual} link="index" />
          <span class="muted wide account">${session.name}<br />${session.role}${onNode}</span>
          ${session.has_password && status && html`<${Act} action=${changeOwnPassword(session)} label="Password" />`}
          <button onClick=${onLogOut}>Log out</button>
        </div>
      </header>
      <main ref=${main} tabindex="-1">
        <${Contact} age=${age} />
        ${status?.maintenance && html`<p class="note warn"><span><b>Maintenance:</b> ${status.maintenance}</span></p>`}
        ${status?.upgrade && html`<${Upgrade} status=${status} />`}
        ${status && html`<div class="stack ${old && key ? "old" : ""}"><${View} path=${path} /></div>`}
        ${!status && !old && html`<${Loading} />`}
        ${dialogs}
      </main>
    <//>
  `;
}

function Login({ problem, onSession }) {
  const [name, setName] = useState("");
  const [password, setPassword] = useState("");
  const [error, setError] = useState();
  useEffect(() => {
    document.title = "Log in · Holdfast";
  }, []);

  function submit(event) {
    event.preventDefault();
    setError("");
    logIn({ name, password }).then(onSession, (error) => setError(error.message));
  }
  const message = error ?? problem;
  return html`
    <main class="login">
      <form class="card" onSubmit=${submit}>
        <h1 class="brand"><img src="icon.svg" alt="" width="32" height="32" />Holdfast</h1>
        <${Field} label="Name" name="name" autocomplete="username" required value=${name} onInput=${setName} />
        <${Field} label="Password" name="password" type="password" autocomplete="current-password" required
          value=${password} onInput=${setPassword} />
        <div role="alert">${message && html`<${Note} tone="bad" text=${message} />`}</div>
        <button class="primary">Log in</button>
        <p class="muted">
          No password? Run <code>holdfast web</code> as root on this node for a link that logs you in.
        </p>
        <${Manual} link="guide/use-the-web-page#log-in" />
      </form>
    </main>
  `;
}

/** resume returns the `session` of the link in the address or of the browser, or the `problem`. */
async function resume() {
  const [, secret, view] = location.hash.match(/^#login=([^/]+)(.*)/) ?? [];
  let problem = "";
  if (secret) {
    history.replaceState(null, "", `#${view || "/"}`);
    try {
      return { session: await logIn({ secret }) };
    } catch (error) {
      problem = error.message;
    }
  }
  if (!localStorage.proof) return { problem };

  try {
    const [session] = await Promise.all([send("GET", "/v1/session"), loadDeclarations()]);
    return { session, problem };
  } catch (error) {
    return { problem: error.status === 401 ? problem : error.message };
  }
}

function App() {
  const [{ session, problem }, setState] = useState({});
  const start = () => resume().then(setState);
  useEffect(() => void start(), []);
  useListener(window, "hashchange", () => location.hash.startsWith("#login=") && start());
  useListener(signals, "ended", () =>
    setState((old) => (old.session ? { problem: "your session has ended: log in again" } : old)),
  );
  async function logOut() {
    const ending = send("DELETE", "/v1/session");
    delete localStorage.proof; // without the proof, the cookie is useless even if the node is down
    setState({ problem: "" });
    await ending.catch((error) => setState((old) => (old.session || !error.status ? old : { problem: error.message })));
  }
  if (session) return html`<${Frame} session=${session} onLogOut=${logOut} />`;
  return problem !== undefined && html`<${Login} problem=${problem} onSession=${(session) => setState({ session })} />`;
}

render(html`<${App} />`, document.getElementById("app"));
