// Decides how to detect a proxy that would send a request to an object with another name.
//
// A proxy that decodes and normalizes paths turns `/sessions/.%2Falice` into `/sessions/alice`. Before the SDK deletes anything or
// reads a session under such a name, it therefore sends a probe: a GET with the same escapes, to a route that accepts only POST.
// A node responds with 405 if the path has arrived intact, and otherwise finds no route. `path_probes.py` follows the same rules.

import type { Problem } from "./wire.ts";

/** How long a successful probe covers further reads. A deletion always sends its own probe. */
export const TRUSTED_MS = 60_000;
/** The escapes of the slash, the backslash, `?`, `#` and `%`, which change the meaning of a path once they are decoded. */
const DELIMITERS = ["%2F", "%5C", "%3F", "%23", "%25"];

/** Returns the path of the probe that must precede a request, or undefined if the request needs none. */
export function probeFor(method: string, path: string): string | undefined {
  const isGuarded = method === "DELETE" || path.startsWith("/sessions/");
  if (!isGuarded) return undefined;
  const found = DELIMITERS.filter((delimiter) => path.includes(delimiter));
  // A decoded `%25FF` becomes `%FF`, which a node rejects because it is not UTF-8.
  const sample = found.map((delimiter) => `${delimiter}FF`).join("");
  return sample ? `/tasks/probe${sample}/cancel` : undefined;
}

/** Returns whether the response to a probe forbids sending the request for `path`. Only a node's response has a `problem`. */
export function mayBeRewritten(path: string, problem: Problem | undefined): boolean {
  if (problem !== undefined) return ["no_such_call", "malformed"].includes(problem.code);
  // The proxy has blocked the probe or replaced the node's response, so refuse only a path that normalization would shorten.
  const segments = decodeURIComponent(path).split("/").slice(1);
  return segments.some((segment) => ["", ".", ".."].includes(segment));
}
