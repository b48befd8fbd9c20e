// Collects the sources that a turn's code shows to the page, so that the stored reply keeps them.

import { isDeepStrictEqual } from "node:util";
import type { Context } from "../agent/context.ts";
import type { Part } from "../chat/parts.ts";
import { isRecord } from "../json.ts";
import { scope } from "../replay/call.ts";
import { idOf } from "../replay/journal.ts";

const STEP = "chat.sources";
/** The fields that the page gets of each type. */
const FIELDS = new Map([
  ["source-url", { required: ["sourceId", "url"], optional: "title" }],
  ["source-document", { required: ["sourceId", "mediaType", "title"], optional: "filename" }],
]);

export class Sources {
  readonly #ctx: Context;
  readonly #kept = new Map<string, Part>();
  /** The sources that steps have emitted. A replay does not run those steps again. */
  #unsaved: Part[] = [];

  constructor(ctx: Context) {
    this.#ctx = ctx;
  }

  /** Notes a value that is emitted with the kind `ui`. */
  take(part: unknown): void {
    const source = sourceOf(part);
    if (source === undefined) return;
    if (scope.getStore()?.step === undefined) this.#keep([source]);
    else this.#unsaved.push(source);
  }

  /** Records the new sources in a step. A turn without any makes no such step, and neither does a stopped one. */
  async save(key: string): Promise<void> {
    const { run, step } = scope.getStore() ?? {};
    if (run === undefined || step !== undefined || this.#ctx.signal.aborted) return;
    if (this.#unsaved.length === 0 && !run.journal.rows.has(idOf({ name: STEP, key, n: 0 }))) return;
    const unsaved = [...this.#unsaved];
    const saved = await this.#ctx.step(STEP, () => unsaved, { key, match: null });
    this.#keep(saved);
    this.#unsaved = this.#unsaved.filter((source) => !saved.some((one) => isDeepStrictEqual(one, source)));
  }

  parts(): Part[] {
    this.#keep(this.#unsaved);
    return [...this.#kept.values()];
  }

  #keep(sources: Part[]): void {
    for (const source of sources) this.#kept.set(`${source.sourceId} ${source.url}`, source);
  }
}

function sourceOf(part: unknown): Part | undefined {
  const fields = isRecord(part) ? FIELDS.get(String(part.type)) : undefined;
  if (!isRecord(part) || fields === undefined) return undefined;
  const hasOptional = (part[fields.optional] ?? null) !== null;
  const names = hasOptional ? [...fields.required, fields.optional] : fields.required;
  if (!names.every((name) => typeof part[name] === "string")) return undefined;
  return { type: String(part.type), ...Object.fromEntries(names.map((name) => [name, String(part[name]).toWellFormed()])) };
}
