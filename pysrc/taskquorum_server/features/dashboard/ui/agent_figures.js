// @ts-check
// Draws an agent's task types, devices and speed for the list of agents.

import { enc, find } from "./api.js";
import { h } from "./dom.js";
import { duration, NONE, number } from "./format.js";
import { Lookups } from "./lookups.js";

/** @typedef {Record<string, any>} Agent An agent as the API returns it. */

const MARKS_MAX = 3;
/** Speeds change slowly, and each request is answered by the leader's scheduler. */
const SPEEDS_PAUSE_MS = 10_000;

/**
 * Draws the first texts as marks, and counts the others.
 * @param {string[]} texts
 */
function shortList(texts) {
  const others = texts.slice(MARKS_MAX);
  return h(
    "div.wrapped",
    null,
    h(
      "span.marks",
      null,
      texts.slice(0, MARKS_MAX).map((text) => h("bdi.mark", { title: text }, text)),
      others.length > 0 && h("span.muted", { title: others.join("\n") }, `+${number(others.length)}`),
    ),
  );
}

/** @param {Agent} agent */
export const taskTypesOf = (agent) => (agent.task_types.length > 0 ? shortList(agent.task_types) : "any");

/**
 * Returns a text such as "4 × gpu", or null if the agent has no devices. A resource `x` is divided into devices by `x/device`.
 * @param {Agent} agent
 */
export function devicesOf({ resources }) {
  const divided = Object.keys(resources).filter((name) => resources[`${name}/device`] > 0);
  const counts = divided.map((name) => {
    const count = Math.floor(resources[name] / resources[`${name}/device`]);
    return `${number(count)} × ${name.replace(/_milli$/, "")}`;
  });
  return counts.join(", ") || null;
}

/** The median times of agents for each task type, and their pauses. The API has them only for a single agent. */
export class Speeds {
  /** @type {Lookups<Agent>} */
  #agents = new Lookups((id, signal) => find(`/agents/${enc(id)}`, {}, signal), SPEEDS_PAUSE_MS);

  /** @param {Agent[]} agents */
  want(agents) {
    /** @param {Agent} agent A pause begins and ends without a change of the agent, so one with failures is asked for regularly. */
    const stamp = (agent) => `${agent.completed} ${agent.failed && Math.floor(Date.now() / SPEEDS_PAUSE_MS)}`;
    const experienced = agents.filter((agent) => agent.completed + agent.failed > 0);
    this.#agents.want(experienced.map((agent) => ({ id: agent.agent_id, stamp: stamp(agent) })));
  }

  /** @param {Agent} agent */
  learned(agent) {
    return this.#agents.get(agent.agent_id)?.learned;
  }

  /**
   * Draws the task types that the agent ran most often first.
   * @param {Agent} agent
   */
  draw(agent) {
    /** @type {{task_type: string, p50_ms: number | null}[]} */
    const classes = this.learned(agent)?.classes ?? [];
    const timed = classes.filter((one) => one.p50_ms !== null);
    return timed.length > 0 ? shortList(timed.map((one) => `${duration(one.p50_ms)} ${one.task_type}`)) : NONE;
  }

  stop() {
    this.#agents.stop();
  }
}
