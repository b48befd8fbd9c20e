// Writes src/wire.ts from the OpenAPI document on standard input. With `--check`, it fails instead if that file is out of date.

import { readFileSync, writeFileSync } from "node:fs";
import { text as readText } from "node:stream/consumers";
import openapiTypeScript, { astToString } from "openapi-typescript";

const TARGET = new URL("../../src/wire.ts", import.meta.url);
/** The schemas that the SDK uses. Types are also generated for the schemas that they refer to. */
const USED =
  `AwaitBody BlobUpload BudgetPut BudgetShown CancelBody DagSubmit HeartbeatAnswer LogLine MapResults OutputAnswer OutputWrite
  Problem QuotaPut QuotaShown RecordsChanged Registered ReportAnswer ResultPart Retried RetryBody Schedule ScheduleRuns
  ScheduleShown SessionItems SessionList SessionShown SessionWrite SessionWritten StepPage StepRecord StreamLine Submitted Task
  TaskCost TaskFinished TaskList TaskState TaskSubmit TypeDefaults`.split(/\s+/);

const { openapi, info, components } = JSON.parse(await readText(process.stdin));
const names = new Set(USED);
for (const name of names) {
  for (const [, inner = ""] of JSON.stringify(components.schemas[name]).matchAll(/schemas\/(\w+)"/g)) names.add(inner);
}
const schemas = Object.fromEntries([...names].sort().map((name) => [name, components.schemas[name]]));
const options = { rootTypes: true, rootTypesNoSchemaPrefix: true, defaultNonNullable: false, emptyObjectsUnknown: true };
const nodes = await openapiTypeScript({ openapi, info, components: { schemas } }, options);
const text = `// Generated from the node's OpenAPI document by \`make reference\`. Do not edit it.\n\n${astToString(nodes)}`;

if (!process.argv.includes("--check")) writeFileSync(TARGET, text);
else if (readFileSync(TARGET, "utf8") !== text) throw new Error("typescript/src/wire.ts is out of date. Run `make reference`.");
