// An agent's options, and the environment variables with which a pool or a container overrides them.

import { hostname } from "node:os";
import type { Connection } from "../link.ts";

const STOP_MS = 30_000;
const JOURNAL_LABEL = "taskquorum.journal";
/** The maximum number of labels that the cluster accepts. An agent that has no room for `LOAD_LABEL` reports no load. */
const LABELS_MAX = 64;
/** With the value `rank`, the load that an agent reports changes its score, but never whether a task fits. */
export const LOAD_LABEL = "taskquorum.load";
/** The labels that an agent gets as far as it has room for them, most important first. */
const OPTIONAL_LABELS = { [LOAD_LABEL]: "rank", "taskquorum.maps": "true", "taskquorum.arrays": "true" };

export interface AgentOptions extends Omit<Connection, "fetch" | "timeoutMs"> {
  /** The agent's id. The default is different in each process. */
  id?: string;
  /** The number of tasks that run at once. The default is 16. */
  slots?: number;
  /** Labels that tasks can require, such as `{ region: "eu" }`. */
  labels?: Record<string, string>;
  /** What the agent is good at, each from 0 to 1. */
  capabilities?: Record<string, number>;
  /** Amounts that running tasks use up, such as `{ gpus: 2 }`. */
  resources?: Record<string, number>;
  /**
   * The version of your code. If this version cannot replay a task that another version has recorded, the task is handed back to
   * the cluster for other versions instead of failing.
   */
  version?: string;
  /** If true, a task runs only on agents with the same `version` as the agent that recorded its first step. */
  pin?: boolean;
  /**
   * How long a task waits for an agent with another `version` when this agent's code does not match its recorded steps. The
   * default is a day.
   */
  versionWaitMs?: number;
  /** How long running tasks get to finish when the agent stops. The default is 30,000. */
  drainGraceMs?: number;
  /** The agent stops after this many attempts. */
  maxTasks?: number;
  /** The agent stops after it has been idle for this long. */
  maxIdleMs?: number;
  /**
   * The maximum number of suspended task functions that stay in memory. Such a function continues without a replay if its task
   * returns to this agent. The default is 128.
   */
  keptMax?: number;
}

export type Settings = Required<Omit<AgentOptions, keyof Connection | "version">> & { version?: string; stopMs: number };

export function settle(options: AgentOptions): [Connection, Settings] {
  const { servers, token, tenant, version, ...rest } = options;
  const defaults = {
    id: `${hostname().slice(0, 64)}-${process.pid}-${crypto.randomUUID().slice(0, 6)}`,
    ...{ slots: 16, labels: {}, capabilities: {}, resources: {}, pin: false, keptMax: 128 },
    ...{ versionWaitMs: 86_400_000, drainGraceMs: 30_000, maxTasks: Infinity, maxIdleMs: Infinity },
  };
  const settings: Settings = { ...defaults, version, stopMs: STOP_MS };
  for (const [name, value] of Object.entries(rest)) {
    if (!(name in defaults))
      throw new TypeError(`Agent has no option ${name}. Use ${Object.keys(defaults).join(", ")} or version`);
    if (value !== undefined) Object.assign(settings, { [name]: value });
  }
  settings.id = variable("ID") ?? settings.id;
  for (const [name, suffix, factor] of [
    ["slots", "SLOTS", 1],
    ["maxTasks", "TASKS", 1],
    ["maxIdleMs", "IDLE", 1_000],
    ["drainGraceMs", "GRACE", 1_000],
  ] as const) {
    const text = variable(suffix);
    if (text !== undefined) settings[name] = Number(text) * factor;
    if (!(settings[name] >= (factor === 1 ? 1 : 0))) {
      throw new TypeError(
        `${text === undefined ? name : `TASKQUORUM_AGENT_${suffix}`} is too small or no number: ${text ?? settings[name]}`,
      );
    }
  }
  const given = pairs("LABELS", String);
  if ("taskquorum.pool" in given && given[JOURNAL_LABEL] !== "typescript") {
    throw new TypeError(
      `the pool would not count this agent's suspended tasks. Add "${JOURNAL_LABEL}: typescript" to its agent.labels`,
    );
  }
  if (settings.pin && !version) throw new TypeError("pin needs a version");
  settings.capabilities = { ...settings.capabilities, ...pairs("CAPABILITIES", Number) };
  settings.resources = { ...settings.resources, ...pairs("RESOURCES", Number) };
  settings.labels = {
    ...settings.labels,
    ...given,
    "taskquorum.steps": "true",
    "taskquorum.stop_ms": String(STOP_MS),
    [JOURNAL_LABEL]: "typescript",
    // Replace `|` and `!`, which mean "or" and "not" when a task requires a label.
    ...(version && { "taskquorum.version": version.replace(/[|!]/g, "_") }),
    ...(settings.pin && { "taskquorum.pin": "true" }),
    ...(tenant && { "taskquorum.tenant": tenant }),
  };
  for (const [name, value] of Object.entries(OPTIONAL_LABELS)) {
    if (Object.keys(settings.labels).length < LABELS_MAX) settings.labels[name] = value;
  }
  return [{ servers, token, tenant }, settings];
}

function variable(suffix: string): string | undefined {
  return process.env[`TASKQUORUM_AGENT_${suffix}`]?.trim() || undefined;
}

/** Parses a JSON object, or NAME=VALUE items that are separated by commas. */
function pairs<T>(suffix: string, convert: (text: string) => T): Record<string, T> {
  const text = variable(suffix) ?? "";
  const split = (item: string): string[] => /^\s*([^=]+?)\s*=\s*(.*?)\s*$/.exec(item)?.slice(1) ?? [];
  try {
    const items = text.startsWith("{") ? Object.entries(JSON.parse(text)) : text.split(",").filter(Boolean).map(split);
    if (items.some(([name, value]) => !name || Number.isNaN(convert(String(value))))) throw new Error("an item is not valid");
    return Object.fromEntries(items.map(([name, value]) => [name, convert(String(value))]));
  } catch (cause) {
    throw new TypeError(`TASKQUORUM_AGENT_${suffix} must be a JSON object or items such as a=1,b=2, got ${text}`, { cause });
  }
}
