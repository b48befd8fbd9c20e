// Combines the reports, step records and output of an agent's attempts into shared requests. Each registration of the agent has
// its own channel.

import { exchange } from "../blobs.ts";
import { ProblemError } from "../errors.ts";
import { type Link, sleep } from "../link.ts";
import type * as wire from "../wire.ts";
import { Batches, isTemporary, persist } from "./batches.ts";
import type { Held } from "./lease.ts";
import type { Update } from "./updates.ts";

const DEFERRED_MS = 200;
/** The machine version from which a cluster takes maps, and returns results in parts. */
const MAPS_VERSION = 15;

/** Reports that an attempt has started or, with `status`, that it has ended. With `log`, it carries log lines and progress. */
export type Report = Held & Partial<wire.TaskFinished> & Partial<Update> & { sequence?: number };

export class Channel {
  readonly link: Link;
  readonly agentId: string;
  readonly path: string;
  /** Aborts when the registration ends. */
  readonly signal: AbortSignal;
  readonly records: Batches<object, wire.StepsChanged | null>;
  readonly output: Batches<wire.OutputWrite, wire.OutputWritten>;
  /** The cluster's machine version, which rises when all its nodes have been upgraded. */
  machineVersion: number;
  readonly #reports: Batches<Report, wire.ReportedItem>;

  constructor(link: Link, path: string, { agent_id, agent_epoch, machine_version }: wire.Registered, signal: AbortSignal) {
    this.link = link;
    this.agentId = agent_id;
    this.path = path;
    this.signal = signal;
    this.machineVersion = machine_version;
    this.records = new Batches(async (items) => (await this.post<wire.RecordsChanged>("/steps", { items })).items);
    this.output = new Batches(async (writes) => (await this.post<wire.OutputAnswer>("/output", { writes })).items);
    this.#reports = new Batches(async (items) => {
      const { begun = [], results = [], progress = [] } = Object.groupBy(items, listOf);
      const answer = await this.post<wire.ReportAnswer>("/report", { agent_epoch, begun, results, progress });
      return items.map((item) => answer[listOf(item)].shift() as wire.ReportedItem);
    });
  }

  get hasMaps(): boolean {
    return this.machineVersion >= MAPS_VERSION;
  }

  get hasResultParts(): boolean {
    return this.machineVersion >= MAPS_VERSION;
  }

  post<Body>(route: string, body: object): Promise<Body> {
    const { link, signal } = this;
    const request = { method: "POST", path: this.path + route, isSafe: true };
    return persist(() => exchange<Body>(link, { name: `POST ${request.path}`, signal }, request, body, false), signal);
  }

  /** Resolves when the cluster has accepted the report, and throws `ProblemError` if it never will. */
  async report(item: Report, size = 0): Promise<void> {
    for (;;) {
      const { problem } = await this.#reports.add(item, size);
      if (problem === undefined) return;
      if (!isTemporary(problem.status)) throw new ProblemError(`the report of task ${item.task_id}`, problem);
      await sleep(DEFERRED_MS, this.signal);
    }
  }
}

function listOf({ status, log }: Report): "begun" | "results" | "progress" {
  if (status !== undefined) return "results";
  return log === undefined ? "begun" : "progress";
}
