// @ts-check
// The alerts of all nodes. The stream has only those of the node that serves the page, so the others are asked for.

import { get } from "./api.js";
import { live } from "./live.js";
import { Resource } from "./resource.js";
import { boundTenant } from "./route.js";

/** @typedef {{name: string, severity: string, since: string | null, summary: string, node_id?: string | null}} Alert */
/** @typedef {{items: Alert[], unreachable: Record<string, string>}} Alerts */

const PAUSE_MS = 2_000;

/** @type {Resource<Alerts>} */
const ofCluster = new Resource((signal) => get("/cluster/alerts", {}, signal), { pauseMs: PAUSE_MS });

/** @returns {any} */
const status = () => live.status;
const hasOtherNodes = () => boundTenant() === null && status()?.nodes.length > 1;

export function refreshAlerts() {
  if (hasOtherNodes()) ofCluster.refresh();
}

/** @returns {Alerts} */
export function alerts() {
  const own = status()?.alerts ?? [];
  if (!hasOtherNodes()) return { items: own, unreachable: {} };
  if (ofCluster.data !== null && ofCluster.problem === null) return ofCluster.data;
  return { items: own, unreachable: { "The other nodes": ofCluster.problem?.message ?? "they have not responded yet" } };
}
