// Task definitions, which carry the types of a task's data and result from the client to the agent.

/** The part of Standard Schema (standardschema.dev) that the SDK uses. Zod, Valibot and ArkType implement it. */
export interface Schema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly validate: (value: unknown) => Validated<Output> | Promise<Validated<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validated<Output> = { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/**
 * A task type with its schemas. A client submits `Data`, which the task function receives as `Parsed`. The function returns
 * `Returned`, which the client receives as `Result`.
 */
export interface TaskDefinition<Data = unknown, Result = unknown, Parsed = Data, Returned = Result> {
  readonly type: string;
  readonly data?: Schema<Data, Parsed>;
  readonly result?: Schema<Returned, Result>;
}

/** A task's type, or its definition. */
export type TaskType<Data = unknown, Result = unknown> = string | TaskDefinition<Data, Result, unknown, unknown>;

declare const RESULT: unique symbol;
/** A task's id. If it comes from `submit` with a definition, it carries the type of the result. */
export type TaskId<Result = unknown> = string & { readonly [RESULT]?: Result };

/**
 * Defines a task for `agent.task`, `client.submit` and `ctx.call`. Give it schemas, or only types: `defineTask<string, number>(…)`.
 *
 * The agent checks the schemas, and fails the task with `invalid_data` or `invalid_result` if a value does not match.
 */
export function defineTask<Data = unknown, Result = unknown, Parsed = Data, Returned = Result>(
  type: string,
  schemas: { data?: Schema<Data, Parsed>; result?: Schema<Returned, Result> } = {},
): TaskDefinition<Data, Result, Parsed, Returned> {
  for (const [name, schema] of Object.entries(schemas)) {
    if (!["data", "result"].includes(name) || (schema !== undefined && !schema?.["~standard"])) {
      throw new TypeError(`defineTask("${type}"): ${name} is not valid. Pass data and result, as Standard Schemas such as Zod's`);
    }
  }
  return { type, ...schemas };
}

export function typeOf(task: TaskType): string {
  return typeof task === "object" ? task?.type : task;
}

/** Returns the parsed value, or calls `refuse` with a description of the first issues. */
export async function parse(schema: Schema | undefined, value: unknown, refuse: (issues: string) => never): Promise<unknown> {
  if (schema === undefined) return value;
  const checked = await schema["~standard"].validate(value);
  if (checked.issues === undefined) return checked.value;
  return refuse(describeIssues(checked.issues));
}

export function describeIssues(issues: readonly Issue[]): string {
  const describe = ({ message, path = [] }: Issue): string =>
    `${message} (at /${path.map((part) => String(typeof part === "object" ? part.key : part)).join("/")})`;
  return issues.slice(0, 5).map(describe).join("; ");
}
