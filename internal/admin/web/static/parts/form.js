// The controls for the fields of base/fields.js.

import { createContext, html, useContext, useEffect, useId, useLayoutEffect, useRef, useState } from "../base/lib.js";
import { op, usePoll } from "../base/api.js";
import { applicable, byTopic, draftOf, newSecret, rowOf, spanPattern, storedPrefix, valueOf } from "../base/fields.js";
import { sentence, visible } from "../base/format.js";
import { Copy, Download, Prose } from "./parts.js";

/** Problems provides the messages of a refusal, by the paths of their fields. */
export const Problems = createContext({});

const Hint = ({ id, text }) => text && html`<small id=${id}><${Prose} text=${text} /></small>`;

const Problem = ({ id, text }) => text && html`<p class="problem bad" id=${id}><${Prose} text=${text} /></p>`;

/** describing returns the attributes that tie a control to its hint and its problem. */
const describing = (id, hint, problem) => ({
  "aria-describedby": [problem && `${id}-problem`, hint && `${id}-hint`].filter(Boolean).join(" ") || undefined,
  "aria-invalid": problem ? "true" : undefined,
});

/** Field is a labeled input. With `options`, which are [value, text] pairs, it is a list. */
export function Field({ label, hint, problem, value, onInput, options, suggestions, multiline, ...rest }) {
  const id = useId();
  const report = (event) => onInput(event.target.value);
  const props = { id, value, onInput: report, ...describing(id, hint, problem), ...rest };

  let control;
  if (options) {
    // A list must not misrepresent a value that is set but no longer on offer.
    const all = options.some(([key]) => key === value) ? options : [[value, value], ...options];
    const items = all.map(([key, text]) => html`<option key=${key} value=${key}>${text}</option>`);
    control = html`<select ...${props} onChange=${report}>${items}</select>`;
  } else if (multiline) {
    control = html`<textarea rows="3" spellcheck=${false} ...${props} />`;
  } else {
    const suggestion = (text) => html`<option value=${text} />`;
    control = html`
      <input autocapitalize="none" autocomplete="off" spellcheck=${false}
        list=${suggestions && `${id}-list`} ...${props} />
      ${suggestions && html`<datalist id="${id}-list">${suggestions.map(suggestion)}</datalist>`}
    `;
  }
  return html`
    <div class="field">
      <label for=${id}>${label}</label>
      ${control}
      <${Problem} id="${id}-problem" text=${problem} />
      <${Hint} id="${id}-hint" text=${hint} />
    </div>
  `;
}

export function Check({ label, hint, problem, value, onInput, required }) {
  const id = useId();
  return html`
    <div class="field check">
      <input type="checkbox" id=${id} checked=${Boolean(value)} required=${required} ...${describing(id, hint, problem)}
        onChange=${(event) => onInput(event.target.checked)} />
      <label for=${id}>${label}</label>
      <${Problem} id="${id}-problem" text=${problem} />
      <${Hint} id="${id}-hint" text=${hint} />
    </div>
  `;
}

/** OwnerField takes the ID of a user or a Unix group, or a name that the node knows. */
function OwnerField({ kind, value, onInput, hint, ...rest }) {
  const [typed, setTyped] = useState(value);
  const [asked, setAsked] = useState(value);
  useEffect(() => {
    // Each lookup starts a program on the node, so none is made while the user types.
    const timer = setTimeout(() => setAsked(typed.trim()), 250);
    return () => clearTimeout(timer);
  }, [typed]);

  const { data } = usePoll(asked && op.Accounts?.url({ [kind]: asked }), { every: 0 });
  const isCurrent = asked === typed.trim();
  const account = isCurrent ? data?.[0] : undefined;
  const id = account ? String(account.id) : typed;
  // onInput replaces the whole draft with this rendering's. A deferred effect would undo what has
  // been typed into another field meanwhile.
  useLayoutEffect(() => {
    if (id !== value) onInput(id);
  }, [id]);

  function type(text) {
    setTyped(text);
    onInput(text);
  }
  const found = account && `On this node, ${kind} ${account.id} is ${visible(account.name)}.`;
  const title = `A number, or the name of a ${kind} that this node knows`;
  return html`
    <${Field} ...${rest} value=${typed} onInput=${type} hint=${[found, hint].filter(Boolean).join(" ")}
      pattern=${account ? ".*" : " *[0-9]{1,10} *"} title=${title} />
  `;
}

/** partOf returns the `value` and `onInput` for one key of a draft. */
const partOf = (draft, onInput, key) => ({
  value: draft[key] ?? "",
  onInput: (value) => onInput({ ...draft, [key]: value }),
});

/** SecretInput takes the content of a new secret. */
function SecretInput({ kind, value: draft, onInput, problem }) {
  // A failed attempt may have stored the old content, which a dry run would then use.
  const rename = (changed) => onInput({ ...changed, name: newSecret(kind).name });
  const part = (key) => ({
    required: true,
    problem: key === "text" ? problem : undefined,
    ...partOf(draft, key === "saved" ? onInput : rename, key),
  });
  const hidden = { type: "password", autocomplete: "new-password" };
  switch (kind) {
    case "s3-credentials":
      return html`
        <div class="entry">
          <${Field} label="Access key ID" ...${part("id")} />
          <${Field} label="Secret access key" ...${hidden} ...${part("text")} />
        </div>
      `;
    case "backup-key":
      return html`
        <div class="entry">
          <${Field} label="Key" minlength="32" ...${part("text")} />
          <${Copy} text=${draft.text} />
          <${Download} name="${draft.name}.txt" text=${draft.text} />
        </div>
        <small>The page has generated a key. To continue an existing repository, paste its key instead.</small>
        <${Check} label="I have saved the key outside this cluster" ...${part("saved")}
          hint="It is not shown again. If the cluster is lost, only your copy can open the backups." />
      `;
    case "mirror-certificate":
      return html`<${Field} label="Text of the certificate" multiline ...${part("text")} />`;
    case "webhook-url":
      return html`<${Field} label="URL" type="url" placeholder="https://hooks.example.com/…" ...${part("text")} />`;
  }
  return html`<${Field} label="Password" ...${hidden} ...${part("text")} />`;
}

/**
 * Stored is a setting that names a secret: a new one, one that the cluster has, or a file. With
 * `onlyNew`, there is no choice.
 */
function Stored({ field, value: draft, onInput, problem }) {
  const secrets = usePoll(op.Secrets.url(), { every: 0 }).data ?? [];
  const existing = secrets.filter((secret) => secret.kind === field.stored);
  const sources = [
    ...(field.required ? [] : [["", field.unset ?? "None"]]),
    [
      "new",
      field.stored === "backup-key" ? "With a key that the cluster stores" : "Enter it here; the cluster stores it",
    ],
    ...existing.map(({ name }) => [storedPrefix + name, `The stored secret ${name}`]),
    ["file", "A file on each data node"],
  ];
  const choose = (source) => onInput(source === "new" ? newSecret(field.stored) : { source });
  const file = partOf(draft, onInput, "file");
  const isNew = draft.source === "new";
  const input = html`<${SecretInput} kind=${field.stored} value=${draft} onInput=${onInput} problem=${problem} />`;
  if (field.onlyNew) return input;

  const hint = "The file must be the same on each data node, in /etc/holdfast/" + (field.directory ?? "secrets");
  return html`
    <${Field} label=${field.label} options=${sources} value=${draft.source} onInput=${choose}
      problem=${isNew || draft.source === "file" ? undefined : problem} />
    ${isNew && input}
    ${draft.source === "file" && html`<${Field} label="File" required hint=${hint} problem=${problem} ...${file} />`}
  `;
}

/**
 * Fields shows the children of a group. A group that may be left out requires nothing while empty.
 */
export function Fields({ field: group, value: draft, onInput, suffix = "", path = "" }) {
  const inUse = !group.key || group.required || valueOf(group, draft) !== undefined;
  const pathOf = (child) => (path ? `${path}.${child.key}` : child.key);
  function control(child) {
    const field = { ...child, label: child.label + suffix, required: inUse && child.required, brief: group.flow };
    const part = partOf(draft, onInput, child.key);
    return html`<${Control} key=${child.key} field=${field} path=${pathOf(child)} ...${part} />`;
  }

  const children = applicable(group, draft);
  const advanced = children.filter((child) => child.advanced);
  const topics = byTopic(advanced);
  const heading = (topic) => topics.length > 1 && html`<h3>${topic ?? "Other"}</h3>`;

  // A field that a refusal speaks of must be in sight. After that, the user folds it away.
  const folded = useRef();
  const problems = useContext(Problems);
  const isCited = (child) => Object.keys(problems).some((cited) => `${cited}.`.startsWith(`${pathOf(child)}.`));
  useLayoutEffect(() => {
    if (advanced.some(isCited)) folded.current.open = true;
  }, [Object.keys(problems).join()]);

  const more = html`
    <details class="advanced" ref=${folded}>
      <summary>${group.key ? `More settings of the ${group.label.toLowerCase()}` : "More settings"}</summary>
      <div class="fields">${topics.flatMap(([topic, fields]) => [heading(topic), ...fields.map(control)])}</div>
    </details>
  `;
  return html`${children.filter((child) => !child.advanced).map(control)}${advanced.length > 0 && more}`;
}

function Rows({ field, value: rows, onInput, path }) {
  const problems = useContext(Problems);
  const noun = field.noun ?? "entry";
  const removable = rows.length > 1 || !field.required;
  function show(row, i) {
    const remove = () => onInput(rows.toSpliced(i, 1));
    const change = (next) => onInput(rows.with(i, next));
    const removeButton =
      removable && html`<button type="button" aria-label="Remove ${noun} ${i + 1}" onClick=${remove}>Remove</button>`;
    return html`
      <div class="entry">
        <${Fields} field=${rowOf(field)} value=${row} onInput=${change} suffix=" ${i + 1}" path="${path}.${i}" />
        ${removeButton}
      </div>
      <${Problem} text=${problems[`${path}.${i}`]} />
    `;
  }

  const add = () => onInput([...rows, draftOf(rowOf(field), field.newRow)]);
  return html`${rows.map(show)}<p><button type="button" onClick=${add}>Add ${noun}</button></p>`;
}

const inputAttributes = {
  number: { inputmode: "numeric", pattern: "[0-9]{1,15}" },
  span: { pattern: spanPattern, title: "A number and a unit, such as 30m, 12h or 90d" },
  duration: {
    pattern: "none|0|[0-9]+d|([0-9.]+(h|m|[mµun]?s))+",
    title: "A number and a unit, such as 20ms, 5m, 12h or 7d",
  },
  time: { type: "datetime-local" },
  password: { type: "password", autocomplete: "new-password" },
  lines: { multiline: true },
};

function hintOf(field) {
  if (field.brief) return ""; // the fields of one line share their group's hint
  const syntax = { words: "Separate them with commas.", lines: "Write one on each line." }[field.kind];
  const off =
    field.zero &&
    !field.options &&
    `${field.default ? "The word none" : "Empty"} means ${field.zero}.`;
  return [field.hint && sentence(field.hint), syntax, off].filter(Boolean).join(" ");
}

function Control({ field, value, onInput, path }) {
  const problem = useContext(Problems)[path];
  const props = { field, value, onInput, path };
  switch (field.kind) {
    case "stored":
      return html`<${Stored} ...${props} problem=${problem} />`;
    case "boolean":
      return html`<${Check} label=${field.label} hint=${hintOf(field)} ...${{ value, onInput, problem }} />`;
    case "group":
    case "rows": {
      const isLine = field.kind === "group" && field.flow;
      return html`
        <fieldset class="group">
          <legend>${field.label}</legend>
          <${Problem} text=${problem} />
          <${Hint} text=${field.hint} />
          <div class=${isLine ? "entry" : "fields"}><${field.kind === "rows" ? Rows : Fields} ...${props} /></div>
        </fieldset>
      `;
    }
  }

  const { label, options, suggestions, type } = field;
  const placeholder = field.example ? `such as ${field.example}` : (field.default ?? (field.brief && field.zero));
  const required = Boolean(field.required);
  const common = { label, value, onInput, problem, placeholder, required, hint: hintOf(field) };
  if (field.owner) return html`<${OwnerField} key=${field.owner} kind=${field.owner} ...${common} />`;

  // The user sees what the page has added before anything is sent.
  const onBlur = field.complete && (() => value.trim() && onInput(field.complete(value.trim())));
  const attributes = { ...inputAttributes[field.duration ? "duration" : field.kind], ...field.attributes };
  return html`<${Field} ...${common} ...${{ options, suggestions, type, onBlur }} ...${attributes} />`;
}
