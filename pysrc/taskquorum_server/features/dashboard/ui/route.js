// Where the reader is: `#/view/id?filter=value`, so that every view can be linked to, also at another node.

const TENANT = "taskquorum.tenant";

/** {view, id, query} of the address. */
export function route() {
  const [path, query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  const [view, ...id] = path.split("/");
  return {
    view: view || "cluster",
    id: id.length ? decodeURIComponent(id.join("/")) : null,
    query: Object.fromEntries(new URLSearchParams(query)),
  };
}

/** The address of a view with filters; empty ones are left out. */
export function href(view, query = {}) {
  const given = new URLSearchParams(Object.entries(query).filter(([, value]) => value));
  return `#/${view}${given.size ? `?${given}` : ""}`;
}

/** Whose tasks, locks, conflicts and budgets are shown. */
export const tenant = () => sessionStorage.getItem(TENANT) ?? "default";

export function setTenant(name) {
  sessionStorage.setItem(TENANT, name.trim() || "default");
}
