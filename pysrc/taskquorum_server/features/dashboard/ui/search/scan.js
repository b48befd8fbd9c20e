// @ts-check
// Reads search results. The node limits the time of each request, so one screen of results may take several requests.

import { get } from "../api.js";
import { tenant } from "../route.js";

/** @typedef {{items: any[], next_cursor: string | null, searched_until?: string}} Page */

const REQUESTS_MAX = 4;

/**
 * Follows the cursor until there are `wanted` items, the search has ended, or REQUESTS_MAX requests have been sent.
 * @param {string} path
 * @param {object} query
 * @param {AbortSignal} signal
 * @param {number} [wanted]
 * @returns {Promise<Page>}
 */
export async function scan(path, query, signal, wanted) {
  /** @type {Page} */
  let found = { items: [], next_cursor: null };
  for (let sent = 0; sent < REQUESTS_MAX; sent += 1) {
    const position = { limit: wanted && wanted - found.items.length, ...(found.next_cursor && { cursor: found.next_cursor }) };
    const page = await get(path, { ...query, ...position, tenant: tenant(), consistency: "local" }, signal);
    found = { ...page, items: [...found.items, ...page.items] };
    if (!found.next_cursor || found.items.length === wanted) break;
  }
  return found;
}
