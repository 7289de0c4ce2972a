// The frame of the page: login, navigation, and the status that all views share.

import { html, render, useContext, useEffect, useRef, useState } from "./lib.js";
import { call, logIn, signals, usePoll } from "./api.js";
import { duration, time } from "./format.js";
import { Badge, Cluster, Prose, isolated } from "./parts.js";
import { Field, Upgrade, useFields } from "./actions.js";
import { Events, EventsView } from "./events.js";
import { Failovers, FailoversView, useFailovers } from "./failovers.js";
import { GroupView } from "./group.js";
import { LoadView } from "./load.js";
import { ClusterMap } from "./map.js";
import { NodeView } from "./node.js";
import { Alerts, Verdict } from "./verdict.js";
import { VolumeView } from "./volume.js";

// A status is old after this many milliseconds even if no request has failed, as after sleep.
const maxAge = 7000;

// A node waits longer for the others while they are slow. maxAge still reveals one that is silent.
const statusTimeout = 8000;

function Overview() {
  const { status, old } = useContext(Cluster);
  return html`
    <${Verdict} />
    <div class="stack ${old ? "old" : ""}">
      <${Alerts} alerts=${status.alerts} />
      <${ClusterMap} />
      <div class="columns">
        <${Failovers} poll=${useFailovers("", 4)} tools=${html`<a href="#/failovers">All reports</a>`} />
        <${Events} first=${6} />
      </div>
    </div>
  `;
}

const tabs = [["", "Overview"], ["load", "Load"], ["failovers", "Failovers"], ["events", "Events"]];
const views = new Map(Object.entries({ load: LoadView, failovers: FailoversView, events: EventsView, volumes: VolumeView, groups: GroupView, nodes: NodeView }));

function useListener(target, type, listener) {
  useEffect(() => {
    target.addEventListener(type, listener);
    return () => target.removeEventListener(type, listener);
  }, []);
}

/** useRoute returns the view and the name in the address, which is #/VIEW/NAME. */
function useRoute() {
  const [hash, setHash] = useState(location.hash);
  useListener(window, "hashchange", () => setHash(location.hash));
  const [, view = "", name = ""] = hash.split("/");
  return [views.has(view) ? view : "", name];
}

/** useAge renders its caller again once the time `at` is older than maxAge, and then every second. */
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
  const reported = status.nodes.map((n) => [n.name, n.state === "unresponsive" ? known.get(n.name) : n.page]).filter(([, page]) => page);
  localStorage.pages = JSON.stringify(reported);
  const guess = (n) => n.state === "unresponsive" && `https://${n.peer.replace(/\d+$/, location.port || 443)}/`;
  return status.nodes
    .filter((n) => n.role === "data" && n.name !== status.node)
    .map((n) => ({ name: n.name, page: new Map(reported).get(n.name), guess: guess(n) }))
    .filter(({ page, guess }) => page || guess);
}

/** Elsewhere offers the other nodes' pages. The ticket saves a login, but a guess does not get it. */
function Elsewhere({ pages, ticket }) {
  const go = ({ page, guess }) => location.assign(page ? `${page}#login=${ticket}` : guess);
  return html`<span class="buttons">${pages.map((p) => html`<button onClick=${() => go(p)}>Open on node ${p.name}</button>`)}</span>`;
}

function Frame({ session, onLogOut }) {
  const [view, name] = useRoute();
  const { data: status, error, at } = usePoll("/v1/status?brief", 1.5, { background: true, timeout: statusTimeout });
  const { ticket } = usePoll("/v1/session", 30, { background: true }).data ?? session;
  const [dialog, open] = useState(null);
  const main = useRef();
  const age = useAge(at ?? Date.now());
  // Browsers delay the timers of a hidden tab, so age alone means nothing there.
  const old = !!error || (age > maxAge && !document.hidden);
  const pages = otherPages(status);
  const severity = old ? "unknown" : status?.verdict.severity;

  useEffect(() => {
    document.title = [severity?.toUpperCase(), name || tabs.find(([key]) => key && key === view)?.[1], status?.cluster, "Holdfast"].filter(Boolean).join(" · ");
  }, [severity, view, name]);
  const first = useRef(true);
  useEffect(() => {
    if (!first.current) main.current.focus({ preventScroll: true });
    first.current = false;
    scrollTo(0, 0);
  }, [view, name]);

  const View = views.get(view) ?? Overview;
  return html`
    <header>
      <a class="brand" href="#/"><img src="icon.svg" alt="" width="26" height="26" />Holdfast <span>${status?.cluster}</span></a>
      <nav aria-label="Views">
        ${tabs.map(([key, label]) => html`<a href="#/${key}" aria-current=${key === view ? "page" : undefined}>${label}</a>`)}
      </nav>
      <div class="tools">
        ${severity && view && html`<span role="status"><a href="#/" aria-label="The cluster is ${severity}"><${Badge} word=${severity} /></a></span>`}
        <span class="muted wide">${status && `node ${status.node} · `}${session.name}${session.role === "viewer" && ", viewer"}</span>
        <button onClick=${onLogOut}>Log out</button>
      </div>
    </header>
    <main ref=${main} tabindex="-1">
      ${old &&
      html`
        <div class="note bad sticky">
          <span>
            <b role="alert">No contact with ${status ? `node ${status.node}` : "the node"}, which serves this page.</b>
            ${status && ` Everything below is old data from ${time(at)}, ${duration(Math.round(age / 1000) * 1e9)} ago. The other nodes may still be serving.`}
          </span>
          <${Elsewhere} pages=${pages} ticket=${ticket} />
        </div>
      `}
      ${!old && status && isolated(status) &&
      html`
        <div class="note bad sticky">
          <span role="alert"><b>Node ${status.node}, which serves this page, reaches no other node.</b> What it shows may be out of date.</span>
          <${Elsewhere} pages=${pages} ticket=${ticket} />
        </div>
      `}
      ${status?.maintenance && html`<p class="note warn"><span><b>Maintenance:</b> ${status.maintenance}</span></p>`}
      ${status &&
      html`
        <${Cluster.Provider} value=${{ status, session, old, at, open }}>
          ${status.upgrade && html`<${Upgrade} behind=${status.upgrade.behind} />`}
          <div class="stack ${old && view ? "old" : ""}"><${View} key=${view + "/" + name} name=${name} /></div>
          ${dialog}
        <//>
      `}
    </main>
  `;
}

function Login({ problem, onSession }) {
  const [credentials, field] = useFields({ name: "", password: "" });
  const [error, setError] = useState();
  useEffect(() => void (document.title = "Log in · Holdfast"), []);
  function submit(event) {
    event.preventDefault();
    setError("");
    logIn(credentials).then(onSession, (error) => setError(error.message));
  }
  const message = error ?? problem;
  return html`
    <main class="login">
      <form class="card" onSubmit=${submit}>
        <h1 class="brand"><img src="icon.svg" alt="" width="32" height="32" />Holdfast</h1>
        <${Field} label="Name" autocomplete="username" required ...${field("name")} />
        <${Field} label="Password" type="password" autocomplete="current-password" required ...${field("password")} />
        <div role="alert">${message && html`<p class="note bad"><span><${Prose} text=${message} /></span></p>`}</div>
        <button class="primary">Log in</button>
        <p class="muted">No password? Run <code>holdfast web</code> as root on this node for a link that logs you in.</p>
      </form>
    </main>
  `;
}

/** resume returns the `session` of the link in the address or of the browser, or the `problem`. */
async function resume() {
  const secret = location.hash.match(/^#login=(.+)/)?.[1];
  let problem = "";
  if (secret) {
    history.replaceState(null, "", "#/");
    try {
      return { session: await logIn({ secret }) };
    } catch (error) {
      problem = error.message;
    }
  }
  const session = localStorage.proof && (await call("GET", "/v1/session").catch(() => null));
  return { session, problem };
}

function App() {
  const [{ session, problem }, setState] = useState({});
  const start = () => resume().then(setState);
  useEffect(() => void start(), []);
  useListener(window, "hashchange", () => location.hash.startsWith("#login=") && start());
  useListener(signals, "ended", () => setState((old) => (old.session ? { problem: "your session has ended: log in again" } : old)));
  async function logOut() {
    const ending = call("DELETE", "/v1/session");
    delete localStorage.proof; // without the proof, the cookie is useless even if the node is down
    setState({ problem: "" });
    await ending.catch((error) => setState((old) => (old.session || !error.status ? old : { problem: error.message })));
  }
  if (session) return html`<${Frame} session=${session} onLogOut=${logOut} />`;
  return problem !== undefined && html`<${Login} problem=${problem} onSession=${(session) => setState({ session })} />`;
}

render(html`<${App} />`, document.getElementById("app"));
