// Bugs to plant in the SDK. Each is given as [a file in src, the text to replace, its replacement].

export type Mutant = [file: string, before: string, after: string];

export const MUTANTS: Record<string, Mutant> = {
  "outcomes in the order of calls": [
    "replay/journal.ts",
    "(one.order ?? 0) - (other.order ?? 0)",
    "(one.called_after ?? 0) - (other.called_after ?? 0) || idOf(one).localeCompare(idOf(other))",
  ],
  "activations of 20 microtasks": [
    "replay/run.ts",
    "#activate(action: () => void): Promise<void> {",
    `async #activate(action: () => void): Promise<void> {
      this.#isActive = true;
      scope.run({ run: this }, action);
      for (let count = 0; count < 20; count++) await null;
      if (this) return;`,
  ],
  "effects need no decision": ["replay/effects.ts", 'const hasBegun = row?.status === "begun";', "const hasBegun = false;"],
};

/** The bugs that only a retry or fork from a step can show. */
export const RETRY_MUTANTS = {
  "a restart drops the kept calls": ["replay/kept.ts", "{ ...notes, kept_calls }", "{ ...notes, kept_calls: [] }"],
  "a child gets no kept effects": [
    "children/requests.ts",
    "effects_in_doubt: run.keptEffects.forChild()",
    "effects_in_doubt: undefined",
  ],
  "a call takes any kept record": ["replay/run.ts", "isDisplaced(row, notes) && !hasValues(row, notes)", "false"],
  "an effect without key and match takes a kept result": ["replay/outdated.ts", "!isAnonymous || !mayHaveHappened(row)", "true"],
  "an answer outlasts new data": ["replay/outdated.ts", "return isOutdatedAnswer(row, caller)", "return false"],
  "every effect is refused": ["replay/run.ts", "this.#pendingEffects.has(groupOf(call))", "true"],
} satisfies Record<string, Mutant>;
