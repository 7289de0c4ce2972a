// Requests to the public API. docs/reference/api.md describes the messages.

import { useEffect, useState } from "./lib.js";

// A node answers within about a second, even if other nodes are silent.
const pollTimeout = 4000;

/** An ApiError has the HTTP status of a refusal, or 0 if the node did not respond. */
export class ApiError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** The event "ended" means that the user must log in, and "changed" that an action was taken. */
export const signals = new EventTarget();

/** url builds a path, and escapes the values in it. */
export const url = (parts, ...values) => String.raw({ raw: parts }, ...values.map(encodeURIComponent));

/** call sends a request and returns its result, or throws an ApiError. */
export async function call(method, path, body, signal) {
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
  if (response.ok) return result;
  // A late refusal of a former session says nothing about the current one.
  if (response.status === 401 && proof === (localStorage.proof ?? "") && !(method === "POST" && path === "/v1/session")) {
    signals.dispatchEvent(new Event("ended"));
  }
  throw new ApiError(response.status, result.error);
}

/** logIn starts a session with a name and a password, or with the secret of a link. */
export async function logIn(credentials) {
  const session = await call("POST", "/v1/session", credentials);
  localStorage.proof = session.proof;
  return session;
}

/**
 * usePoll fetches a path now, every few seconds, and after each action. It returns the latest
 * `data`, the time `at` which it arrived, and the `error` of the last attempt. A null path fetches
 * nothing. Hidden tabs do not poll unless `background` is set.
 */
export function usePoll(path, seconds, { background = false, timeout = pollTimeout } = {}) {
  const [state, setState] = useState({});
  useEffect(() => {
    if (!path) return;
    let timer, request;
    async function poll() {
      clearTimeout(timer);
      request?.abort();
      if (document.hidden && !background) return;
      const mine = (request = new AbortController());
      const limit = setTimeout(() => mine.abort(), timeout);
      const result = await call("GET", path, undefined, mine.signal).then(
        (data) => ({ data, at: Date.now() }),
        (error) => ({ error }),
      );
      clearTimeout(limit);
      if (request !== mine) return;
      setState((old) => ({ ...(old.path === path && old), path, error: undefined, ...result }));
      timer = setTimeout(poll, 1000 * (result.error ? Math.min(seconds, 2) : seconds));
    }
    poll();
    document.addEventListener("visibilitychange", poll);
    signals.addEventListener("changed", poll);
    return () => {
      document.removeEventListener("visibilitychange", poll);
      signals.removeEventListener("changed", poll);
      clearTimeout(timer);
      request?.abort();
      request = undefined;
    };
  }, [path]);
  return state.path === path ? state : {};
}
