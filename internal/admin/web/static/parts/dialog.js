// The buttons and the dialog for the actions in ../actions. An action is an object with:
//
//   operation   what it calls. Only users with its right get the button; without one, all do
//   label       the text of the button, which `about` completes for screen readers
//   title       the heading of the dialog, and `confirm`, the text of its button
//   manual      the section of the manual that explains it, as `holdfast help` takes it
//   effect      a sentence or a list of them that says what clients will notice
//   warning     the same for what can be lost
//   notice      a component below the form. It gets the `values`, and `change`, which sets some
//   destroys    the name that the user has to type
//   command     the words of the equivalent command, or false if there is none. The flags for the
//               fields follow by themselves
//   takesSecrets  set if that command stores its secrets itself
//   blames      a function from the key of a problem and the values to the key of its field, if the
//               form differs from the request
//   fixed       the options that the user does not choose. The others make up the form
//   schema      replaces the operation's options as the source of the form
//   layout      refines the form; see base/fields.js
//   initial     the first values of the form. With `edits`, they are the present settings
//   advised     values that the form proposes in the place of those
//   load        a function that fetches further properties when the dialog opens
//   preview     set if a dry run shows the changes first. A harmful one asks for the name in
//               `subject`
//   send        a function of the values and { dryRun, before } that replaces the plain call
//   progress    set if the work outlives the page: the `url` to poll, and `text`, a function from
//               its response to how far the work has got
//   result      a function from the response and the values to what is then shown
//   leadsTo     the address to go to afterward
//   keepsSecrets  set if a refusal can come after a new secret was first used
//   worksAlone  set if the button stays enabled on a node that reaches no other
//
// The properties effect, warning, destroys, subject, command and takesSecrets may be functions of
// the values, the values before the edit, and the result of the dry run.

import { html, useContext, useEffect, useId, useLayoutEffect, useMemo, useRef, useState } from "../base/lib.js";
import { op, refresh, usePoll } from "../base/api.js";
import { draftOf, fieldOf, fieldWithFlag, flagsOf, labelOf, newSecrets, placeOf, valueOf } from "../base/fields.js";
import { command, duration, list, visible } from "../base/format.js";
import { useListener } from "../base/route.js";
import { Field, Fields, Problems } from "./form.js";
import { Cluster, Command, Diff, Loading, Manual, Name, Note, Prose, isolated, useRights } from "./parts.js";

const spoken = (label, about = "") => `${label} ${visible(about)}`.trim();

/** Act is the button of an action. */
export function Act({ action, label = action.label, primary, onOpen }) {
  const { status, old, open } = useContext(Cluster);
  const may = useRights();
  if (action.operation && !may(action.operation)) return null;

  function press() {
    onOpen?.();
    open(action);
  }
  const disabled = old || (isolated(status) && !action.worksAlone);
  return html`
    <button type="button" class=${primary ? "primary" : undefined} aria-label=${spoken(label, action.about)}
      aria-haspopup="dialog" disabled=${disabled} onClick=${press}>${label}</button>
  `;
}

function Menu({ actions, about }) {
  const id = useId();
  const button = useRef();
  const menu = useRef();

  function place() {
    const { top, bottom, right } = button.current.getBoundingClientRect();
    const opensUpward = bottom > 0.65 * innerHeight;
    menu.current.style.top = `${opensUpward ? top : bottom}px`;
    menu.current.style.left = `max(0.5rem, min(${right}px, 100vw) - var(--width))`;
    menu.current.classList.toggle("upward", opensUpward);
  }
  useListener(window, "scroll", () => menu.current.matches(":popover-open") && place());

  function leave() {
    // A dialog returns the focus to where it was, which must not be inside the hidden menu.
    menu.current.hidePopover();
    button.current.focus();
  }
  return html`
    <button type="button" class="opener" ref=${button} popovertarget=${id} onClick=${place}
      aria-label=${spoken("More for", about)}>More</button>
    <div class="menu" popover="auto" id=${id} ref=${menu}>
      ${actions.map((action) => html`<${Act} key=${action.label} action=${action} onOpen=${leave} />`)}
    </div>
  `;
}

/** Actions has buttons for the first actions that the user may take, and a menu for the others. */
export function Actions({ actions, about, shown = 1 }) {
  const may = useRights();
  const allowed = actions.filter((action) => action && may(action.operation));
  const inMenu = allowed.length > shown + 1 ? allowed.splice(shown) : [];
  return html`
    ${allowed.map((action) => html`<${Act} key=${action.label} action=${action} />`)}
    ${inMenu.length > 0 && html`<${Menu} actions=${inMenu} about=${about} />`}
  `;
}

/** actionsColumn returns the last column of a Table. */
export const actionsColumn = (nameOf, actionsOf) => ({
  heading: "Actions",
  kind: "actions",
  cell: (row) => html`<${Actions} about=${nameOf(row)} actions=${actionsOf(row)} />`,
});

/** Paragraphs shows a sentence, a component, or a list of them. */
const Paragraphs = ({ parts }) =>
  [parts]
    .flat(2)
    .filter(Boolean)
    .map((part) => (typeof part === "string" ? html`<p><${Prose} text=${part} /></p>` : part));

const Warnings = ({ of }) => of?.warnings?.map((text) => html`<${Note} tone="warn" text=${text} />`);

const Checking = () => html`<p class="note working">Checking… Nothing is changed yet.</p>`;

function Working({ progress }) {
  const { data } = usePoll(progress?.url, { every: 1 });
  const advice = progress
    ? "It goes on if you close this tab, and is listed under Protection, where you can cancel it."
    : "Keep this tab open. If you close the dialog, it returns with the result.";
  const [seconds, setSeconds] = useState(0);
  useEffect(() => {
    const start = Date.now();
    const timer = setInterval(() => setSeconds(Math.round((Date.now() - start) / 1000)), 1000);
    return () => clearInterval(timer);
  }, []);
  return html`
    <p class="note working">
      <span>Working… ${advice}</span>
      ${data && html`<span><${Name} text=${progress.text(data) ?? ""} /></span>`}
      <span aria-hidden="true">${seconds > 0 && duration(seconds * 1e9)}</span>
    </p>
  `;
}

function Equivalent({ words, flags, secrets, where = "" }) {
  const store = ({ name, kind }) => `${command("config", "secret", "set", name, "--kind", kind)} < FILE`;
  const needsFile = !words || flags.inFile.length > 0;
  const lines = [
    ...secrets.map(store),
    needsFile ? command("config", "apply", "-f", "FILE") : command(words, flags.words),
  ];
  const introduction = needsFile
    ? `from a shell, change ${list(flags.inFile) || "this"} in the output of \`holdfast config show\`, and run:`
    : `the same from a shell${where}:`;
  return html`
    <div class="equivalent">
      <small><${Prose} text=${introduction} /></small>
      ${lines.map((line) => html`<${Command} text=${line} />`)}
    </div>
  `;
}

/** storeSecret stores a secret of a form, and blames its field if the node finds it invalid. */
async function storeSecret({ name, kind, value, key }) {
  try {
    await op.SetSecret.of(name).call({ kind, value, replace: true });
  } catch (error) {
    if (error.code === "invalid") error.problems = [{ key, message: error.message }];
    throw error;
  }
}

/**
 * withSecrets stores the secrets that a change refers to, and removes them if it is refused.
 * `stored` has the values from earlier attempts, because a key in use cannot be stored again.
 */
async function withSecrets({ keepsSecrets }, secrets, stored, change) {
  try {
    for (const secret of secrets) {
      if (stored.get(secret.name) !== secret.value) await storeSecret(secret);
      stored.set(secret.name, secret.value);
    }
    return await change();
  } catch (error) {
    // After a timeout, the change may still take effect.
    const refused = error.status >= 400 && error.status < 500;
    const unneeded = refused && !keepsSecrets ? secrets : [];
    for (const { name } of unneeded) stored.delete(name);
    await Promise.allSettled(unneeded.map(({ name }) => op.RemoveSecret.of(name).call()));
    throw error;
  }
}

function formOf({ schema, operation, layout = {}, fixed = {} }) {
  const omit = ["dry_run", ...Object.keys(fixed), ...(layout.omit ?? [])];
  return fieldOf(schema ?? operation.options, { ...layout, omit });
}

const lostConnection = "the connection was lost, so it is not known whether this took effect: see the events";

/**
 * inFormWords replaces the flags that a message cites with the labels of their fields. It returns
 * the `text`, and those fields as `cited`. Commands in backquotes stay as they are.
 */
function inFormWords(message, form, namedByKey) {
  const cited = [];
  function replace(words, verb, flag) {
    const found = flag && fieldWithFlag(form, flag, namedByKey);
    if (!found) return words;
    cited.push(found);
    return `${verb ? "choose " : ""}“${found.field.label}”`;
  }
  return { text: message.replace(/`[^`]*`|(add )?--([a-z][a-z0-9-]*)/g, replace), cited };
}

/**
 * refusalOf sorts out an error: the `problems` by the paths of their fields, and the `error` that
 * is left for the foot of the dialog.
 */
function refusalOf(error, action, form, draft) {
  const reworded = (message) => inFormWords(message, form, !action.schema);
  const { text, cited } = reworded(error.message);

  // An empty problem only unfolds its field.
  const problems = Object.fromEntries(cited.map(({ path }) => [path, ""]));
  if (!error.problems?.length) return { problems, error: text };

  const others = [];
  for (const { key, message } of error.problems) {
    const place = placeOf(form, draft, action.blames?.(key, valueOf(form, draft)) ?? key);
    const setting = key.findLast((part) => !/^\d+$/.test(part));
    if (place) problems[place] ||= reworded(message).text;
    else others.push(setting ? `${labelOf(setting)}: ${message}` : message);
  }

  const override = cited.find(({ field }) => field.kind === "boolean");
  const advice = `correct what is marked above${override ? `, or choose “${override.field.label}”` : ""}`;
  return { problems, error: [...(others.length < error.problems.length ? [advice] : []), ...others].join("\n") };
}

/** Steps leads from the form through the review, if there is one, to the result. */
function Steps({ action, close, onBusy }) {
  const form = useMemo(() => formOf(action), []);
  const [firstDraft] = useState(() => draftOf(form, action.initial));
  const [draft, setDraft] = useState(() =>
    action.advised ? draftOf(form, { ...action.initial, ...action.advised }) : firstDraft,
  );
  const [stored] = useState(() => new Map());
  const [typedName, setTypedName] = useState("");
  const [{ busy, error, problems = {}, plan, response, report }, setState] = useState({});
  const done = response !== undefined;
  const element = useRef();

  const values = valueOf(form, draft) ?? {};
  const before = (action.edits && valueOf(form, firstDraft)) || {};
  const secrets = newSecrets(form, draft);
  const property = (name) => (typeof action[name] === "function" ? action[name](values, before, plan) : action[name]);
  const hasFields = form.children.length > 0;
  const needsReview = action.preview && !plan;
  const harmful = plan?.changes?.some((change) => change.danger);
  const nameToType = !needsReview && (property("destroys") || (harmful && property("subject")));

  function send(dryRun) {
    if (action.send) return action.send(values, { dryRun, before });
    return action.operation.call({ ...action.fixed, ...values, ...(dryRun && { dry_run: true }) });
  }
  async function review() {
    setState({ busy: true });
    try {
      setState({ plan: await send(true) });
    } catch (error) {
      setState(refusalOf(error, action, form, draft));
    }
  }
  async function execute() {
    setState({ plan, busy: true });
    onBusy(true);
    let response;
    try {
      response = await withSecrets(action, secrets, stored, () => send(false));
      setState({ response, report: await action.result(response, values) });
      if (action.leadsTo) location.hash = action.leadsTo;
    } catch (error) {
      // With a response, the action has run and reports a bad outcome. It is not offered again.
      const refusal = error.status === 0 ? { error: lostConnection } : refusalOf(error, action, form, draft);
      setState({ response, ...refusal });
    }
    onBusy(false);
    refresh();
  }
  function submit(event) {
    event.preventDefault();
    if (busy) return;
    if (needsReview) return review();
    if (nameToType && typedName.trim() !== nameToType) {
      return setState({ plan, error: "the name that you typed is different, so nothing was changed" });
    }
    execute();
  }

  useEffect(() => {
    if (needsReview && !hasFields) review();
  }, []);
  useEffect(() => {
    // The focus never starts on the confirming button, so that a repeated Enter changes nothing.
    const controls = [...element.current.querySelectorAll("input, select, textarea, .buttons button")];
    controls.find((control) => !control.closest("details:not([open])"))?.focus();
  }, [Boolean(plan), done]);
  useEffect(() => {
    if (!error) return;
    const problem = element.current.querySelector(".problem");
    (problem ?? element.current.querySelector("[role=status]")).scrollIntoView({ block: "center" });
    element.current.querySelector("[aria-invalid]")?.focus({ preventScroll: true });
  }, [error]);

  // The browser cannot point at an invalid field that is folded away.
  const unfold = (event) => event.target.closest("details")?.setAttribute("open", "");
  const unchanged = plan && action.edits && !plan.changes;
  function change(changed) {
    const next = draftOf(form, changed);
    setDraft({ ...draft, ...Object.fromEntries(Object.keys(changed).map((key) => [key, next[key]])) });
  }
  const fields =
    !plan &&
    hasFields &&
    html`
      <fieldset class="fields" disabled=${busy}>
        <${Problems.Provider} value=${problems}><${Fields} field=${form} value=${draft} onInput=${setDraft} /><//>
        ${action.notice && html`<${action.notice} values=${values} change=${change} />`}
      </fieldset>
    `;
  const confirmation =
    nameToType &&
    html`
      <${Field} label="To confirm, type ${visible(nameToType)}" required value=${typedName} onInput=${setTypedName} />
    `;
  const equivalent =
    !needsReview &&
    !unchanged &&
    action.command !== false &&
    html`
      <${Equivalent} words=${property("command")} where=${action.where}
        secrets=${property("takesSecrets") ? [] : secrets} flags=${flagsOf(form, before, values, !action.schema)} />
    `;

  const question = html`
    <${Paragraphs} parts=${[property("effect"), plan?.effect]} />
    ${fields}
    ${plan?.changes && html`<${Diff} changes=${plan.changes} />`}
    ${unchanged && html`<${Note} text="these are the present settings, so nothing will change" />`}
    <${Warnings} of=${plan} />
    ${!needsReview && html`<${Warnings} of=${{ warnings: [property("warning")].flat().filter(Boolean) }} />`}
    ${confirmation}
    ${equivalent}
  `;

  const goesBack = plan && hasFields && !busy;
  const outcome = report && html`<div class="note good result"><${Paragraphs} parts=${report} /></div>`;
  // A double click on Review must not confirm what the user has not seen.
  const ignoreRepeat = (event) => event.detail > 1 && event.preventDefault();
  const submitButton =
    !done &&
    html`
      <button class=${nameToType ? "danger" : "primary"} aria-disabled=${busy} onClick=${ignoreRepeat}>
        ${needsReview ? "Review" : (action.confirm ?? action.label)}
      </button>
    `;
  return html`
    <form ref=${element} onSubmit=${submit} onInvalidCapture=${unfold}>
      ${!done && question}
      <div role="status" class="stack">
        ${busy && html`<${needsReview ? Checking : Working} progress=${action.progress} />`}
        ${error?.split("\n").map((line) => html`<${Note} tone="bad" text=${line} />`)}
        ${outcome}
        <${Warnings} of=${response} />
      </div>
      <div class="buttons">
        ${goesBack && html`<button type="button" onClick=${() => setState({})}>Back</button>`}
        <button type="button" onClick=${close}>${done || busy ? "Close" : "Cancel"}</button>
        ${submitButton}
      </div>
    </form>
  `;
}

/** Dialog carries out an action. If it is closed while it works, it returns with the outcome. */
export function Dialog({ action: given, onEnd }) {
  const [{ action, error }, setLoaded] = useState(given.load ? {} : { action: given });
  const element = useRef();
  const working = useRef(false);
  const [inBackground, setInBackground] = useState(false);
  const id = useId();
  useLayoutEffect(() => {
    element.current.showModal();
    given.load?.().then(
      (more) => setLoaded({ action: { ...given, ...more } }),
      (error) => setLoaded({ error }),
    );
  }, []);

  // The node cancels work such as a check when its request ends, so the browser asks first.
  useListener(window, "beforeunload", (event) => working.current && !given.progress && event.preventDefault());

  function onBusy(busy) {
    working.current = busy;
    reopen();
  }
  function reopen() {
    setInBackground(false);
    if (element.current && !element.current.open) element.current.showModal();
  }
  function onClose() {
    if (element.current.open) return; // the outcome has arrived meanwhile
    if (working.current) setInBackground(true);
    else onEnd();
  }
  const reminder = html`
    <p class="note background">
      <span>Still working: <${Name} text=${given.title} /></span><button onClick=${reopen}>Show</button>
    </p>
  `;
  const close = () => element.current.close();
  const waiting = html`
    ${error ? html`<div role="status"><${Note} tone="bad" text=${error.message} /></div>` : html`<${Loading} />`}
    <div class="buttons"><button type="button" onClick=${close}>Cancel</button></div>
  `;
  return html`
    <dialog ref=${element} aria-labelledby=${id} onClose=${onClose}>
      <div class="heading">
        <h2 id=${id}><${Name} text=${given.title} /></h2>
        <${Manual} link=${given.manual} />
      </div>
      ${action ? html`<${Steps} action=${action} close=${close} onBusy=${onBusy} />` : waiting}
    </dialog>
    ${inBackground && reminder}
  `;
}
