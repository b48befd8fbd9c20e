// Attaches warnings to the task of a run.

import type { Run } from "../replay/run.ts";

const WARNINGS_MAX = 16;

export async function warn({ attempt, journal }: Run, all: { code: string; message: string }[]): Promise<void> {
  if (all.length === 0) return;
  const warnings = all.slice(0, WARNINGS_MAX);
  // A rejected warning must not cost the task its result.
  await attempt.request("POST", "/steps", { steps: [], generation: journal.page.generation, warnings }).catch(() => {});
}
