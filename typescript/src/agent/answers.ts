// Checks answers against the schema of a library such as Zod. The cluster checks what it can, and the library checks the rest.

import { describeIssues, type Schema } from "../definitions.ts";
import { isRecord } from "../json.ts";
import { cut } from "../replay/error-parts.ts";
import { refusal } from "../replay/failures.ts";

export const REJECTION = "\n\nThe last answer was not accepted: ";
/** The schema of a question that has none. Any text, even "no", would be true in `if (await ctx.ask(...))`. */
export const YES_OR_NO = { type: "boolean" };
const ISSUES_CHARACTERS_MAX = 300;
/** The keywords that the cluster accepts with any value (docs/guides/approvals.md). */
const KEYWORDS = "type required minLength maxLength minItems maxItems minimum maximum title description default examples".split(
  " ",
);

export function isLibrarySchema(schema: unknown): schema is Schema {
  // Zod also marks the JSON Schemas that it generates with `~standard`.
  return "~standard" in Object(schema) && !("$schema" in Object(schema));
}

/** Returns the part of the schema that the cluster can check and show as a form, if the library has Standard JSON Schema. */
export function formSchemaOf(schema: Schema): unknown {
  const { jsonSchema } = schema["~standard"] as { jsonSchema?: { input(options: object): unknown } };
  try {
    return jsonSchema && supportedPartOf(jsonSchema.input({ target: "draft-2020-12" }));
  } catch (error) {
    throw refusal("invalid_option", `ctx.ask needs a schema of a JSON value (${error})`);
  }
}

function supportedPartOf(schema: unknown): object {
  if (!isRecord(schema)) return {};
  const part = Object.fromEntries(Object.entries(schema).filter(([keyword]) => KEYWORDS.includes(keyword)));
  const choices = "const" in schema ? [schema.const] : schema.enum;
  const isListable = (choice: unknown): boolean => typeof choice === "string" || Number.isInteger(choice) || choice === null;
  if (Array.isArray(choices) && choices.every(isListable)) part.enum = choices;
  if (schema.items && !schema.prefixItems) part.items = supportedPartOf(schema.items);
  if (isRecord(schema.properties)) {
    const fields = Object.entries(schema.properties).map(([name, field]) => [name, supportedPartOf(field)]);
    part.properties = Object.fromEntries(fields);
  }
  return part;
}

/** Returns the parsed answer. After an invalid one, it asks again with a remark that says why. */
export async function askUntilValid(
  schema: Schema,
  ask: (remark: string) => Promise<unknown>,
  local: <T>(work: () => T | PromiseLike<T>) => Promise<T>,
): Promise<unknown> {
  let remark = "";
  for (;;) {
    const answer = await ask(remark);
    const checked = await local(() => schema["~standard"].validate(answer));
    if (checked.issues === undefined) return checked.value;
    remark = REJECTION + cut(describeIssues(checked.issues), ISSUES_CHARACTERS_MAX);
  }
}
