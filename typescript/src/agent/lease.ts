// Keeps the agent's lease. Heartbeats come from a thread of their own, so that they continue while a task blocks the event loop.

import { Worker } from "node:worker_threads";
import type { Link } from "../link.ts";
import type * as wire from "../wire.ts";
import { LOAD_METER_SOURCE } from "./machine-load.ts";

/**
 * The fraction of the lease during which the agent may start work. The remainder is a margin for clock drift and network delay.
 */
const USABLE_SHARE = 0.75;

/**
 * The source code of the heartbeat thread. It is a string because a bundler would not copy a separate file, and could rewrite the
 * source of a function.
 */
const PROGRAM = `
  const { parentPort, workerData } = process.getBuiltinModule("node:worker_threads");
  const { urls, headers, agent_epoch, heartbeat_ms, hasLoadLabel } = workerData;
  let [held, server, clusterHeaders, intervalMs] = [[], workerData.server, workerData.clusterHeaders, heartbeat_ms];
  const meter = new (${LOAD_METER_SOURCE})("/");
  parentPort.on("message", (message) => ({ held = held, server = server, clusterHeaders = clusterHeaders } = message));
  async function beat() {
    const used = server;
    const [sent, sentAt] = [held, [Date.now(), performance.timeOrigin + performance.now()]];
    let pauseMs = 50;
    try {
      const load = hasLoadLabel ? meter.read() : undefined;
      const text = JSON.stringify({ agent_epoch, held: sent, load });
      const request = { method: "POST", headers: { ...headers, ...clusterHeaders }, body: text };
      const response = await fetch(urls[used], { ...request, signal: AbortSignal.timeout(Math.max(1000, 2 * heartbeat_ms)) });
      const body = await response.json();
      if (response.status === 428) parentPort.postMessage({ isClusterOutdated: true });
      if (response.status >= 500 || [428, 429].includes(response.status) || !(response.ok || body.code)) throw new Error();
      parentPort.postMessage(response.ok ? { sent, sentAt, answer: body } : { problem: body });
      pauseMs = intervalMs = body.heartbeat_ms ?? intervalMs;
    } catch (error) {
      if (error.name === "TimeoutError") parentPort.postMessage({ silentServer: used });
      server = (used + 1) % urls.length;
    }
    setTimeout(beat, pauseMs);
  }
  beat();
`;

export type Held = { task_id: string; epoch: number };
type Clocks = [wallMs: number, steadyMs: number];
type Message =
  | { sent: Held[]; sentAt: Clocks; answer: wire.HeartbeatAnswer }
  | { problem: wire.Problem }
  | { silentServer: number }
  | { isClusterOutdated: true };

/**
 * Returns the times of the wall clock and the monotonic clock. The lease must be valid on both, because the monotonic clock can
 * stop while the machine sleeps, and the wall clock can be set back.
 */
export function clocks(): Clocks {
  return [Date.now(), performance.timeOrigin + performance.now()];
}

export interface LeaseEvents {
  renewed(sent: Held[], answer: wire.HeartbeatAnswer): void;
  rejected(problem: wire.Problem): void;
  failed(error: unknown): void;
}

export class Lease {
  readonly #thread: Worker;
  #until: Clocks = [0, 0];

  constructor(link: Link, path: string, registered: wire.Registered, sentAt: Clocks, hasLoadLabel: boolean, events: LeaseEvents) {
    this.#extend(sentAt, registered.lease_ms);
    const urls = link.servers.map((server) => `${server}${path}/heartbeat`);
    const headers = { ...link.headers, "Content-Type": "application/json" };
    const workerData = { ...registered, urls, headers, hasLoadLabel, server: link.current, clusterHeaders: link.clusterHeaders };
    // The thread needs none of the loaders and hooks with which the process was started.
    this.#thread = new Worker(PROGRAM, { eval: true, workerData, execArgv: [], env: {} });
    this.#thread.on("error", events.failed).on("message", (message: Message) => {
      if ("problem" in message) return events.rejected(message.problem);
      if ("silentServer" in message) return link.leave(message.silentServer);
      if ("isClusterOutdated" in message) return this.#thread.postMessage({ clusterHeaders: link.clusterHeaders });
      // Heartbeats follow the other requests, so that they notice when the node of those requests freezes.
      this.#thread.postMessage({ server: link.current, clusterHeaders: link.clusterHeaders });
      // `renewed` stops any revoked attempts. Call it before extending the lease, which would let them continue.
      events.renewed(message.sent, message.answer);
      this.#extend(message.sentAt, message.answer.lease_ms);
    });
  }

  get isValid(): boolean {
    const [wallMs, steadyMs] = clocks();
    return wallMs < this.#until[0] && steadyMs < this.#until[1];
  }

  /** Sets the attempts that the next heartbeats list. */
  hold(held: Held[]): void {
    this.#thread.postMessage({ held });
  }

  async close(): Promise<void> {
    await this.#thread.terminate();
  }

  #extend([wallMs, steadyMs]: Clocks, leaseMs: number): void {
    this.#until = [wallMs + leaseMs * USABLE_SHARE, steadyMs + leaseMs * USABLE_SHARE];
  }
}
