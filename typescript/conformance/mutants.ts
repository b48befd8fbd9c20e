// Bugs to plant in the SDK. Each is given as [a file in src, the text to replace, its replacement].

export const MUTANTS: Record<string, [string, string, string]> = {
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
