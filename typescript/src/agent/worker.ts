// Registers an agent, receives its assignments, and takes it out of the cluster again.

import { setMaxListeners } from "node:events";
import { hostname } from "node:os";
import { path } from "../addresses.ts";
import { exchange } from "../blobs.ts";
import { ProblemError, UnreachableError } from "../errors.ts";
import { decode } from "../json.ts";
import { type Link, sleep } from "../link.ts";
import type * as wire from "../wire.ts";
import { Attempt } from "./attempt.ts";
import { isTemporary } from "./batches.ts";
import { Channel } from "./channel.ts";
import { clocks, type Held, Lease } from "./lease.ts";
import { type Handler, Lost, Runner } from "./runner.ts";
import type { Sequence } from "./sequence.ts";
import { LOAD_LABEL, type Settings } from "./settings.ts";

/** The machine version of the oldest release whose nodes this SDK works with. */
const MACHINE_VERSION_MIN = 14;
const REGISTER_PAUSE_MS = 1_000;
/** The longest pause while the machine version is too low. The pause grows, because each registration writes to the log. */
const UPGRADE_PAUSE_MS_MAX = 15_000;
const CLOSE_MS = 3_000;
const CHECK_MS = 50;
/**
 * The minimum time for which the agent keeps trying to register, even if `maxIdleMs` is shorter. It is longer than a leader
 * election takes.
 */
const UNREACHABLE_MS = 10_000;
/** The number of finished attempts that are remembered, so that an assignment repeated by a lagging node is ignored. */
const FINISHED_MAX = 16_384;
/** The number of lost attempts whose sequences are remembered. */
const LOST_MAX = 16_384;
const ENDED = new Lost("the attempt has ended");

const keyOf = ({ task_id, epoch }: Held): string => `${task_id} ${epoch}`;
const randomId = (): string => crypto.randomUUID().replaceAll("-", "");

function versionWarning(version: number | undefined): string {
  return (
    `taskquorum: the cluster has machine version ${version ?? "unknown"}, but this agent needs ${MACHINE_VERSION_MIN}. ` +
    "Upgrade all nodes to release 0.8.0 or newer. The agent takes no tasks until then"
  );
}

export class Worker {
  readonly #link: Link;
  readonly #settings: Settings;
  readonly #handlers: ReadonlyMap<string, Handler>;
  readonly #runner: Runner;
  readonly #path: string;
  readonly #process = randomId();
  readonly #attempts = new Map<string, Attempt>();
  /** Attempts that are over, but whose functions are still running. */
  readonly #stopping = new Map<string, Promise<void>>();
  /** The `submit_revision` of each finished attempt's task. An assignment with a higher one is a new task that reuses the id. */
  readonly #finished = new Map<string, number>();
  /**
   * The sequences of lost attempts. An attempt that is delivered again continues its sequence, because requests of its first run
   * may still be on their way. The cluster would otherwise apply one of those, and ignore the new request with the same number.
   */
  readonly #lostSequences = new Map<string, Sequence>();
  #stream: AbortController | undefined;
  #count = 0;
  #idleSince = performance.now();
  #isListStale = false;

  constructor(link: Link, settings: Settings, handlers: ReadonlyMap<string, Handler>) {
    this.#link = link;
    this.#settings = settings;
    this.#handlers = handlers;
    this.#runner = new Runner(settings, handlers);
    this.#path = path`/agents/${settings.id}`;
  }

  /** Works until `stop` aborts or a limit is reached, and registers again whenever the registration has expired. */
  async serve(stop: AbortSignal): Promise<void> {
    while (!stop.aborted) {
      const [registered, sentAt] = (await this.#register(stop)) ?? [];
      if (registered === undefined || sentAt === undefined) return;
      const ended = new AbortController();
      setMaxListeners(0, ended.signal);
      const channel = new Channel(this.#link, this.#path, registered, ended.signal);
      const hasLoadLabel = this.#settings.labels[LOAD_LABEL] === "rank";
      const lease = new Lease(this.#link, this.#path, registered, sentAt, hasLoadLabel, {
        renewed: (sent, answer) => this.#renewed(channel, sent, answer),
        rejected: (problem) => ended.abort(new ProblemError("the agent's heartbeat", problem)),
        failed: (error) => ended.abort(error),
      });
      this.#receive(channel, lease, registered).catch((error: unknown) => ended.abort(error));
      try {
        return await this.#workUntil(stop, ended.signal, lease);
      } catch (error) {
        if (!(error instanceof ProblemError && ["stale_agent", "unknown_agent"].includes(error.code))) throw error;
        console.error("taskquorum: the agent's registration has ended, so it registers again");
      } finally {
        this.#loseAll("the agent's registration has ended");
        ended.abort(ENDED);
        await lease.close();
      }
    }
  }

  async #register(stop: AbortSignal): Promise<[wire.Registered, ReturnType<typeof clocks>] | undefined> {
    const { id, slots, maxTasks, maxIdleMs, labels, capabilities, resources, version } = this.#settings;
    // Such an agent has one address, that of a Service, which leads to any of the nodes.
    const isPodOfPool = "taskquorum.pool" in labels && "KUBERNETES_SERVICE_HOST" in process.env;
    const body = {
      ...{ id, labels, capabilities, version, process: this.#process, request: randomId() },
      resources: { slots: Math.min(slots, maxTasks), ...resources },
      task_types: [...this.#handlers.keys()],
      defaults: Object.fromEntries([...this.#handlers].map(([type, { defaults }]) => [type, defaults])),
      // With several servers, name the agent's host. Otherwise, a node assumes that the agent runs on the node's machine.
      node_id: this.#link.servers.length > 1 || isPodOfPool ? `host:${hostname().slice(0, 64)}` : undefined,
    };
    const patienceMs = Math.max(maxIdleMs, UNREACHABLE_MS);
    let deadline = performance.now() + patienceMs;
    let hasWarnedOfVersion = false;
    let pauseMs = REGISTER_PAUSE_MS;
    for (let shown = ""; !stop.aborted; await sleep(pauseMs, stop).catch(() => {})) {
      const sentAt = clocks();
      try {
        const request = { method: "POST", path: "/agents", isSafe: true };
        const registered = await exchange<wire.Registered>(
          this.#link,
          { name: "the agent's registration", signal: stop },
          request,
          body,
        );
        if (registered.machine_version >= MACHINE_VERSION_MIN) {
          console.error(`taskquorum: registered as ${id}; task types: ${body.task_types.join(", ")}`);
          return [registered, sentAt];
        }
        // The version may suffice soon, because nodes cache it for a second and a leader raises it after an upgrade.
        if (hasWarnedOfVersion) pauseMs = Math.min(2 * pauseMs, UPGRADE_PAUSE_MS_MAX);
        else console.error(versionWarning(registered.machine_version));
        hasWarnedOfVersion = true;
        // Unregister, so that no task waits for this agent. The same request id would only return the ended registration.
        await this.#request("DELETE", "");
        body.request = randomId();
        deadline = performance.now() + patienceMs;
      } catch (error) {
        const isProblem = error instanceof ProblemError && (isTemporary(error.status) || error.code === "agent_id_in_use");
        if (stop.aborted) break;
        if (!(error instanceof UnreachableError || isProblem) || performance.now() > deadline) throw error;
        if (error.message !== shown) console.error(`taskquorum: ${error.message}. Retrying`);
        shown = error.message;
      }
    }
    return undefined;
  }

  /** Reads the agent's stream until the registration ends. */
  async #receive(channel: Channel, lease: Lease, { agent_epoch }: wire.Registered): Promise<void> {
    let seq = 0;
    const next = () => {
      const body = JSON.stringify({ agent_epoch, seq: ++seq, held: this.#held() });
      return { method: "POST", path: `${this.#path}/stream`, body, isSafe: true, waitMs: 6_000 };
    };
    for (;;) {
      this.#stream = new AbortController();
      const signal = AbortSignal.any([channel.signal, this.#stream.signal]);
      try {
        for await (const line of this.#link.lines({ name: "the agent's stream", signal, isPatient: true }, next)) {
          const { assign, command, steps } = line ? (decode(line) as wire.StreamLine) : {};
          if (assign !== undefined) void this.#run(new Attempt(assign, channel, lease), line ?? "");
          if (command !== undefined) this.#obey(command);
          if (steps !== undefined) this.#attempts.get(keyOf(steps))?.notice(steps.last_number);
        }
      } catch (error) {
        if (signal.aborted && !channel.signal.aborted) continue;
        if (!(error instanceof UnreachableError || (error instanceof ProblemError && isTemporary(error.status)))) throw error;
        await sleep(REGISTER_PAUSE_MS, channel.signal);
      }
    }
  }

  async #run(attempt: Attempt, line: string): Promise<void> {
    const key = keyOf(attempt.held);
    const submit = attempt.assignment.submit_revision ?? 0;
    if (this.#attempts.has(key) || submit <= (this.#finished.get(key) ?? -1) || this.#count >= this.#settings.maxTasks) return;
    this.#count++;
    attempt.sequence = this.#lostSequences.get(key) ?? attempt.sequence;
    this.#lostSequences.delete(key);
    this.#attempts.set(key, attempt);
    this.#isListStale = true;
    // Wait until any earlier run of this same attempt has stopped. A lagging node can revoke an attempt by mistake, and the
    // attempt is then delivered again.
    await this.#stopping.get(key);
    await this.#runner.run(attempt, line);
    const isLost = attempt.signal.aborted;
    attempt.stop(ENDED);
    if (this.#attempts.get(key) === attempt && isLost) this.#lose(key, "the attempt is lost");
    else if (!isLost) this.#attempts.delete(key);
    this.#isListStale = true;
    this.#idleSince = performance.now();
    if (!isLost) this.#finished.set(key, submit);
    if (this.#finished.size > FINISHED_MAX) this.#finished.delete(this.#finished.keys().next().value ?? "");
  }

  /**
   * Stops an attempt that the agent has lost, and confirms to the cluster when its code has ended. Until then, the cluster keeps
   * the attempt's claims and blocks its session.
   */
  #lose(key: string, reason: string): void {
    const attempt = this.#attempts.get(key);
    if (attempt === undefined) return;
    this.#attempts.delete(key);
    this.#lostSequences.set(key, attempt.sequence);
    if (this.#lostSequences.size > LOST_MAX) this.#lostSequences.delete(this.#lostSequences.keys().next().value ?? "");
    attempt.stop(new Lost(reason));
    const stopped = Promise.all([this.#stopping.get(key), attempt.stopped()]).then(() => {
      if (this.#stopping.get(key) === stopped) this.#stopping.delete(key);
      if (!this.#attempts.has(key)) this.#confirmStopped(attempt.channel, [attempt.held]);
    });
    this.#stopping.set(key, stopped);
  }

  #obey({ kind, reason, task_id = "", epoch = 0 }: wire.AgentCommand): void {
    const key = keyOf({ task_id, epoch });
    if (kind === "revoke" || kind === "reconcile") this.#lose(key, `the attempt was revoked (${reason})`);
    if (kind === "cancel") this.#attempts.get(key)?.cancel();
  }

  #renewed(channel: Channel, sent: Held[], { held, commands, stopping, machine_version }: wire.HeartbeatAnswer): void {
    channel.machineVersion = machine_version;
    const kept = new Set(held.map(keyOf));
    // An attempt that is missing from `held` was revoked. Skip attempts that are reporting their result, because the cluster may
    // simply have completed them.
    const lost = sent.map(keyOf).filter((key) => !kept.has(key) && this.#attempts.get(key)?.isEnding === false);
    for (const key of lost) this.#lose(key, "the attempt was revoked");
    // A lagging node can leave out an attempt that is still assigned to this agent. Reopen the stream, which reports the attempts
    // that the agent now holds, so that the node sends any missing assignment again.
    if (lost.length > 0) this.#stream?.abort();
    for (const command of commands) if (command.kind === "cancel") this.#obey(command);
    const stopped = stopping.filter((one) => !this.#attempts.has(keyOf(one)) && !this.#stopping.has(keyOf(one)));
    if (stopped.length > 0) this.#confirmStopped(channel, stopped.slice(0, 1_000));
  }

  #confirmStopped(channel: Channel, attempts: Held[]): void {
    // A failure is harmless, because the next heartbeat response asks for the confirmation again.
    channel.post("/stopped", { attempts }).catch(() => {});
  }

  #held(): Held[] {
    return [...this.#attempts.values()].map(({ held }) => held);
  }

  #loseAll(reason: string): void {
    for (const key of [...this.#attempts.keys()]) this.#lose(key, reason);
  }

  /**
   * Lets the agent work until `stop` aborts or it reaches `maxTasks` or `maxIdleMs`, and then drains and unregisters it. Throws
   * the reason of `ended` if the registration ends first.
   */
  async #workUntil(stop: AbortSignal, ended: AbortSignal, lease: Lease): Promise<void> {
    const { maxTasks, maxIdleMs, drainGraceMs, stopMs } = this.#settings;
    const until = async (condition: () => boolean): Promise<void> => {
      while (!condition()) {
        await sleep(CHECK_MS, ended);
        if (this.#isListStale) lease.hold(this.#held());
        this.#isListStale = false;
      }
    };
    const isIdle = (): boolean => this.#attempts.size === 0;
    this.#idleSince = performance.now();
    await until(() => stop.aborted || this.#count >= maxTasks || (isIdle() && performance.now() - this.#idleSince >= maxIdleMs));
    await this.#request("POST", "/drain");
    await until(() => stop.aborted || isIdle());

    if (!isIdle()) console.error(`taskquorum: waiting up to ${drainGraceMs} ms for ${this.#attempts.size} running tasks`);
    let deadline = performance.now() + drainGraceMs;
    await until(() => isIdle() || performance.now() > deadline);
    // Stop the remaining task functions before unregistering, because the cluster then gives their claims to other tasks.
    this.#loseAll("the agent is stopping");
    deadline = performance.now() + stopMs;
    await until(() => (isIdle() && this.#stopping.size === 0) || performance.now() > deadline);
    await this.#request("DELETE", "");
  }

  /** Makes a request while the agent is leaving. If it fails, the lease expires instead. */
  async #request(method: string, route: string): Promise<void> {
    const call = { name: "the agent's departure", signal: AbortSignal.timeout(CLOSE_MS) };
    await this.#link.send(call, { method, path: this.#path + route, isSafe: true }).catch(() => {});
  }
}
