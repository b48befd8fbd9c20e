// Checks the addresses of servers, and builds the paths of requests.

const API_BASE = "/api/v1";

/** Returns the base URL of the API on each server. */
export function parseServers(servers: string | readonly string[]): string[] {
  const given = (typeof servers === "string" ? servers.split(",") : servers).map((one) => one.trim()).filter(Boolean);
  if (given.length === 0) throw new TypeError("the list of servers is empty. Pass a URL such as http://127.0.0.1:8080");
  return given.map((text) => {
    const url = /^https?:\/\//i.test(text) && URL.canParse(text) ? new URL(text) : undefined;
    if (url === undefined || url.username || url.password || url.search || url.hash) {
      const shown = JSON.stringify(text.replace(/[^/]*@/, ""));
      throw new TypeError(`the server address ${shown} must have the form http://HOST:PORT, without a password or a query`);
    }
    return url.origin + url.pathname.replace(/\/+$/, "").replace(/\/api\/v1$/, "") + API_BASE;
  });
}

/** A template tag that encodes each name as one path segment, so that a name such as `a/../b` cannot address another object. */
export function path(fixed: TemplateStringsArray, ...names: string[]): string {
  return String.raw(fixed, ...names.map(segment));
}

function segment(name: string): string {
  if (typeof name !== "string") {
    throw new TypeError(`expected an id or a name, got ${name === null ? "null" : typeof name}. For a task, pass its id`);
  }
  // Reject "." and ".." instead of escaping them, because `fetch` treats them as relative paths even if they are percent-encoded.
  if (["", ".", ".."].includes(name) || !name.isWellFormed()) {
    throw new TypeError(`${JSON.stringify(name)} cannot be used as an id or a name. Use valid text other than "", "." and ".."`);
  }
  return encodeURIComponent(name);
}

/** Returns a UUID of version 7. Such ids ascend with time, so the cluster stores new tasks next to each other. */
export function newId(): string {
  const time = Date.now().toString(16).padStart(12, "0");
  return `${time.slice(0, 8)}-${time.slice(8)}-7${crypto.randomUUID().slice(15)}`;
}
