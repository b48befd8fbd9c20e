// Makes a copy of the SDK that has a planted bug.

import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Mutant } from "./mutants.ts";

/** Calls `work` with the folder of the copy, and deletes the copy afterwards. */
export async function withPlantedBug<T>([file, before, after]: Mutant, work: (source: string) => Promise<T>): Promise<T> {
  const copy = mkdtempSync(join(tmpdir(), "mutant-"));
  try {
    cpSync(join(import.meta.dirname, "../src"), copy, { recursive: true });
    symlinkSync(join(import.meta.dirname, "../node_modules"), join(copy, "node_modules"));
    writeFileSync(join(copy, "package.json"), '{"type": "module"}');
    writeFileSync(join(copy, file), readFileSync(join(copy, file), "utf8").replace(before, after));
    return await work(copy);
  } finally {
    rmSync(copy, { recursive: true });
  }
}
