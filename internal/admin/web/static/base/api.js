// Requests to the public API. internal/admin/publicapi/openapi.json describes the messages.

import { useEffect, useRef, useState } from "./lib.js";

/**
 * An ApiError has the HTTP status and the code of a refusal, or 0 if the node did not respond. Each
 * of its `problems` has the `key` of a value that was refused, and a `message` for its field.
 */
export class ApiError extends Error {
  constructor(status, message, code, problems = []) {
    super(message);
    this.status = status;
    this.code = code;
    this.problems = problems;
  }
}

/** invalidField returns the error for a value that the page itself refuses. */
export const invalidField = (key, message) => new ApiError(400, message, "invalid", [{ key: [key], message }]);

/**
 * The event "ended" means that the user must log in, and "changed" that all data is out of date.
 */
export const signals = new EventTarget();

export const refresh = () => signals.dispatchEvent(new Event("changed"));

/** withWarnings adds to the result of a change where it has not taken effect yet. */
function withWarnings(result, headers) {
  // Each warning is percent-encoded, so a space occurs only between two of them.
  const warnings = headers.get("Holdfast-Warning")?.split(", ").map(decodeURIComponent);
  if (!warnings) return result;
  return Object.assign(result ?? {}, { warnings: [...new Set([...(result?.warnings ?? []), ...warnings])] });
}

// Set while the session is being replaced, when a refusal of the old one is expected.
let renewing = false;

/** send sends a request and returns its result, or throws an ApiError. */
export async function send(method, path, body, signal) {
  const { proof = "" } = localStorage;
  let response, result;
  try {
    response = await fetch(path, {
      method,
      signal,
      headers: { "Content-Type": "application/json", "Holdfast-Proof": proof },
      body: body && JSON.stringify(body),
    });
    result = await response.json();
  } catch {
    throw new ApiError(0, "the node did not respond");
  }
  if (response.ok) return method === "GET" ? result : withWarnings(result, response.headers);

  // A late refusal of a former session says nothing about the current one.
  const sameSession = proof === (localStorage.proof ?? "");
  const isLogin = method === "POST" && path === "/v1/session";
  if (response.status === 401 && sameSession && !isLogin && !renewing) {
    signals.dispatchEvent(new Event("ended"));
  }
  throw new ApiError(response.status, result.error, result.code, result.problems);
}

/** queryOf returns the options that are set as the query of a URL, with its question mark. */
export function queryOf(options = {}) {
  const query = new URLSearchParams();
  for (const [key, values] of Object.entries(options)) {
    for (const value of [values].flat().filter(Boolean)) query.append(key, value);
  }
  return query.size > 0 ? `?${query}` : "";
}

/** An Operation is one entry of the OpenAPI description. */
class Operation {
  constructor(method, pattern, declared) {
    this.method = method.toUpperCase();
    this.pattern = pattern;
    this.right = declared["x-right"];

    const inQuery = (declared.parameters ?? []).filter((parameter) => parameter.in === "query");
    const properties = Object.fromEntries(inQuery.map((parameter) => [parameter.name, parameter.schema]));
    this.options = declared.requestBody?.content["application/json"].schema ?? { type: "object", properties };
  }

  /** of returns the operation for one volume, node or whatever else its path names. */
  of(name) {
    const bound = Object.create(this);
    bound.pattern = this.pattern.replace(/\{\w+\}/, encodeURIComponent(name));
    return bound;
  }

  url(options) {
    return this.pattern + queryOf(options);
  }

  call(options = {}) {
    const hasBody = !["GET", "DELETE"].includes(this.method);
    return hasBody ? send(this.method, this.pattern, options) : send(this.method, this.url(options));
  }
}

/** op has the operations by their names in the Go client, and schemas has the messages. */
export const op = {};
export const schemas = {};

/** loadDeclarations fills in op and schemas. It needs a session. */
export async function loadDeclarations() {
  const description = await send("GET", "/v1/openapi.json");
  Object.assign(schemas, description.components.schemas);
  for (const [pattern, methods] of Object.entries(description.paths)) {
    for (const [method, declared] of Object.entries(methods)) {
      op[declared.operationId] = new Operation(method, pattern, declared);
    }
  }
}

/** logIn starts a session with a name and a password, or with the secret of a link. */
export async function logIn(credentials) {
  const session = await send("POST", "/v1/session", credentials);
  localStorage.proof = session.proof;
  await loadDeclarations();
  return session;
}

/** changePassword changes the user's own password. That ends all sessions, so it logs in again. */
export async function changePassword(name, passwords) {
  renewing = true;
  try {
    const change = await send("POST", "/v1/session/password", passwords);

    // If this fails, the password has changed all the same, and the next poll shows the login form.
    await logIn({ name, password: passwords.password }).catch(() => {});
    return change;
  } finally {
    renewing = false;
  }
}

/** onRequest are the options of usePoll for a search that is too costly to repeat unasked. */
export const onRequest = { every: 0, timeout: 300 };

/**
 * usePoll fetches a URL now, `every` so many seconds, and after each action. It returns the latest
 * `data`, the time `at` which it arrived, and the `error` of the last attempt. Without a URL, it
 * fetches nothing. Hidden tabs do not poll unless `background` is set. With `keep`, the data of the
 * previous URL stays until that of the new one arrives.
 * With a `version`, the URL is not polled again until that has changed. For a list of URLs, the
 * data is the list of their results.
 */
export function usePoll(target, { every, timeout = 20, background = false, keep = false, version }) {
  const url = Array.isArray(target) ? target.join(" ") : target;
  const [state, setState] = useState({});
  const latestVersion = useRef();
  latestVersion.current = version;

  useEffect(() => {
    if (!url) return;
    let timer, request;

    function pollIfNewer(fetchedVersion) {
      const isCurrent = fetchedVersion !== undefined && fetchedVersion === latestVersion.current;
      if (isCurrent) timer = setTimeout(pollIfNewer, 1000, fetchedVersion);
      else poll();
    }

    async function poll() {
      clearTimeout(timer);
      request?.abort();
      request = undefined;
      if (every && document.hidden && !background) return;

      const fetchedVersion = latestVersion.current;
      const mine = new AbortController();
      request = mine;
      const limit = setTimeout(() => mine.abort(), 1000 * timeout);
      const get = (one) => send("GET", one, undefined, mine.signal);
      const result = await (Array.isArray(target) ? Promise.all(target.map(get)) : get(url)).then(
        (data) => ({ data: data ?? [], at: Date.now() }), // Go sends an empty list as null
        (error) => ({ error }),
      );
      clearTimeout(limit);
      if (request !== mine) return;

      setState((old) => ({ ...((keep || old.url === url) && old), url, error: undefined, ...result }));
      if (!every) return;
      timer = result.error
        ? setTimeout(poll, 1000 * Math.min(every, 3))
        : setTimeout(pollIfNewer, 1000 * every, fetchedVersion);
    }

    poll();
    if (every) document.addEventListener("visibilitychange", poll);
    signals.addEventListener("changed", poll);
    return () => {
      document.removeEventListener("visibilitychange", poll);
      signals.removeEventListener("changed", poll);
      clearTimeout(timer);
      request?.abort();
      request = undefined;
    };
  }, [url]);
  return keep || state.url === url ? state : {};
}
