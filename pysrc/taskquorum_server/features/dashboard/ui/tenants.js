// @ts-check
// The selector of the tenant.

import { find, signedIn } from "./api.js";
import { Resource } from "./resource.js";
import { boundTenant, href, route, tenant } from "./route.js";

const PAGES_MAX = 5;
const PAUSE_MS = 30_000;

const select = /** @type {HTMLSelectElement} */ (document.getElementById("tenant"));

/** @type {(path: string, query: object, signal: AbortSignal) => Promise<{items: any[], isCut: boolean}>} */
async function pages(path, query, signal) {
  const items = [];
  let cursor;
  for (let count = 0; count < PAGES_MAX && cursor !== null; count += 1) {
    const page = await find(path, { ...query, cursor }, signal);
    items.push(...(page?.items ?? []));
    cursor = page?.next_cursor ?? null;
  }
  return { items, isCut: cursor !== null };
}

/** The tenants that have settings or tasks. */
export const tenants = new Resource(
  async (signal) => {
    if (boundTenant() !== null) return { names: [], isCut: false };
    const configured = await pages("/tenants", { limit: 1_000, consistency: "local" }, signal);
    const busy = await pages("/tasks/tenants", { consistency: "local" }, signal);
    return { names: [...configured.items.map((one) => one.id), ...busy.items], isCut: configured.isCut || busy.isCut };
  },
  { pauseMs: PAUSE_MS },
);

let drawn = "";

export function drawTenants() {
  const own = (signedIn()?.tenants ?? []).filter((name) => name !== "*" || boundTenant() !== null);
  const listed = boundTenant() === null ? ["default", ...(tenants.data?.names ?? [])] : [];
  const names = [...new Set([tenant(), ...own, ...listed])].sort();
  const signature = JSON.stringify([tenant(), names]);
  // Replacing the options would close the list while the user is choosing.
  if (signature === drawn) return;
  drawn = signature;
  select.replaceChildren(
    ...names.map((name) => new Option(name === "*" ? "Other tenants…" : name, name, false, name === tenant())),
  );
  if (tenants.data?.isCut) select.add(Object.assign(new Option("For more, edit ?tenant= in the URL"), { disabled: true }));
}

select.onchange = () => {
  const { view, id, query } = route();
  const filters = Object.entries(id === null ? query : {}).filter(([name]) => !name.endsWith("cursor"));
  location.hash = href(view, { ...Object.fromEntries(filters), tenant: select.value });
};
