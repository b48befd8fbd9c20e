// The client's calls for budgets, quotas and schedules.

import { newId, path } from "./addresses.ts";
import { exchange } from "./blobs.ts";
import type { Abortable, Link, Request } from "./link.ts";
import type * as wire from "./wire.ts";

/** Amounts by unit. `money` is a text such as `"5.00 USD"`, or a number of millionths. */
export type Limits = Record<string, number | string>;
export type BudgetOptions = Omit<wire.BudgetPut, "limits" | "each"> & { limits?: Limits; each?: Limits };

/** The budgets, quotas or schedules of the client's tenant. An unknown name throws `ProblemError` with the status 404. */
export class Documents<Given, Shown> {
  readonly #link: Link;
  readonly #kind: string;

  constructor(link: Link, kind: string) {
    this.#link = link;
    this.#kind = kind;
  }

  /** Creates or replaces one. After a lost response it throws `UnreachableError`, so that it never undoes a later change. */
  async put(name: string, document: Given, options: Abortable = {}): Promise<Shown> {
    return this.send("put", { method: "PUT", path: path`/${name}` }, options, document);
  }

  /** Returns one, with its current state. */
  async get(name: string, options: Abortable = {}): Promise<Shown> {
    return this.send("get", { method: "GET", path: path`/${name}` }, options);
  }

  /** Yields all of them, ordered by name. */
  async *list(options: Abortable = {}): AsyncGenerator<Shown, void> {
    type Page = { items: Shown[]; next_cursor: string | null };
    let cursor: string | null = null;
    do {
      const page: Page = await this.send("list", { method: "GET", path: "", query: { cursor } }, options);
      yield* page.items;
      cursor = page.next_cursor;
    } while (cursor);
  }

  /** Deletes one. */
  async delete(name: string, options: Abortable = {}): Promise<void> {
    await this.send("delete", { method: "DELETE", path: path`/${name}` }, options);
  }

  protected send<Body>(method: string, request: Request, { signal }: Abortable, value?: unknown): Promise<Body> {
    const call = { name: `${this.#kind}.${method}()`, signal };
    const query = { ...request.query, tenant: this.#link.tenant };
    return exchange(this.#link, call, { ...request, path: `/${this.#kind}${request.path}`, query }, value);
  }
}

/** The calls for budgets. */
export class Budgets extends Documents<BudgetOptions, wire.BudgetShown> {
  /** Returns one, with its current state. `split` adds its `spending` by task type and model, and the sum of its `customers`. */
  override async get(name: string, { split, signal }: { split?: boolean } & Abortable = {}): Promise<wire.BudgetShown> {
    return this.send("get", { method: "GET", path: path`/${name}`, query: split ? { include: "split" } : {} }, { signal });
  }

  /** Sets the spent amounts to zero. */
  async reset(name: string, options: Abortable = {}): Promise<wire.BudgetShown> {
    return this.send("reset", { method: "POST", path: path`/${name}/reset` }, options);
  }

  /** Answers an exhausted budget's `question` by raising its limits. With an empty `raise_by`, the waiting tasks fail. */
  async answer(
    name: string,
    answer: { raise_by: Limits; question?: number },
    options: Abortable = {},
  ): Promise<wire.BudgetShown> {
    return this.send("answer", { method: "POST", path: path`/${name}/answer` }, options, answer);
  }
}

/** The calls for schedules. */
export class Schedules extends Documents<wire.Schedule, wire.ScheduleShown> {
  /** Stops the schedule from submitting tasks. Its unfinished runs continue. */
  async pause(name: string, options: Abortable = {}): Promise<wire.ScheduleShown> {
    return this.send("pause", { method: "POST", path: path`/${name}/pause`, isSafe: true }, options);
  }

  /** Resumes the schedule at its next due time. */
  async resume(name: string, options: Abortable = {}): Promise<wire.ScheduleShown> {
    return this.send("resume", { method: "POST", path: path`/${name}/resume`, isSafe: true }, options);
  }

  /** Submits an extra run, which gets `due_at` as `ctx.dueAt`. The default is now. */
  async run(name: string, { due_at, signal }: { due_at?: string | Date } & Abortable = {}): Promise<wire.Submitted> {
    return this.send("run", { method: "POST", path: path`/${name}/run`, isSafe: true }, { signal }, { id: newId(), due_at });
  }

  /** Returns the schedule's last 20 tasks, newest first. */
  async runs(name: string, options: Abortable = {}): Promise<wire.ScheduleRun[]> {
    const { items } = await this.send<wire.ScheduleRuns>("runs", { method: "GET", path: path`/${name}/runs` }, options);
    return items;
  }
}
