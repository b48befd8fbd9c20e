// Calls of this node's HTTP API. A token is asked for when the node wants one; it stays in this tab.

const BASE = new URL("../api/v1/", document.baseURI);
const TOKEN = "taskquorum.token";
const PERSON = "taskquorum.person";

/** An answer that says no: its problem document's `detail` is the message. Status 0: the node did not answer. */
export class Problem extends Error {
  constructor(status, document) {
    super(document.detail ?? document.title ?? `the node responded with HTTP status ${status}`);
    this.document = document;
    this.status = status;
    this.code = document.code ?? null;
    this.isUncertain = status === 0 || status >= 500; // The request may have been applied.
  }
}

let asking = null;
let declined = false;
let askForToken = async () => null;

/** Says how a token is asked for: a function that resolves to one, or to null. */
export function onTokenWanted(ask) {
  askForToken = ask;
}

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

/** @type {() => {person: string, tenant: string, tenants: string[]} | null} Describes the token, if it comes from a sign-in. */
export const signedIn = () => JSON.parse(sessionStorage.getItem(PERSON) ?? "null");

/**
 * Stores the token for this tab, or removes it if null.
 * @param {string | null} token
 * @param {ReturnType<typeof signedIn>} [person]
 */
export function keepToken(token, person = null) {
  declined = false;
  sessionStorage.setItem(PERSON, JSON.stringify(person));
  if (token) sessionStorage.setItem(TOKEN, token);
  else sessionStorage.removeItem(TOKEN);
}

/** Whether there is another token than the refused one. One dialog, however many calls were refused at once; who closes it is
    not asked again. */
async function newToken(refused) {
  if (sessionStorage.getItem(TOKEN) !== refused) return true;
  if (declined) return false;
  asking ??= askForToken(refused !== null).finally(() => (asking = null));
  const token = await asking;
  if (token) keepToken(token);
  else declined = true;
  return Boolean(token);
}

/** An answer with status 2xx. Raises Problem for any other, and when the node does not answer. */
export async function request(method, path, options) {
  // `text` is a body that is already JSON. It keeps numbers that JavaScript cannot represent.
  const { body, text = JSON.stringify(body), signal, query, headers: extra, asksForToken = true } = options ?? {};
  const url = new URL(path.replace(/^\//, ""), BASE);
  for (const [name, value] of Object.entries(query ?? {})) {
    if (value !== null && value !== undefined && value !== "") url.searchParams.set(name, value);
  }
  for (;;) {
    const token = sessionStorage.getItem(TOKEN);
    const headers = {
      ...extra,
      ...(token ? { Authorization: `Bearer ${token}` } : {}),
      ...(text === undefined ? {} : { "Content-Type": "application/json" }),
    };
    let answer;
    try {
      answer = await fetch(
        url,
        { method, headers, signal, cache: "no-store", body: text },
      );
    } catch (error) {
      if (error.name === "AbortError") throw error;
      throw new Problem(0, { detail: "the node is not responding" });
    }
    if (answer.ok) return answer;
    if (answer.status === 401 && asksForToken && (await newToken(token))) continue;
    throw new Problem(answer.status, await answer.json().catch(() => ({})));
  }
}

/**
 * Reads something as JSON; local reads, which any node answers at once, also without a leader.
 * @param {string} path
 * @param {object} [query]
 * @param {AbortSignal} [signal]
 */
export async function get(path, query = {}, signal = undefined) {
  return (await request("GET", path, { query, signal })).json();
}

/** `get`, or null when there is no such thing (yet). */
export async function find(path, query, signal) {
  try {
    return await get(path, query, signal);
  } catch (error) {
    if (error instanceof Problem && [404, 409, 503].includes(error.status)) return null;
    throw error;
  }
}

export async function send(method, path, body) {
  return (await request(method, path, { body })).json();
}

export const enc = encodeURIComponent;
