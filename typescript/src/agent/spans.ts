// Adds the spans of an attempt and its steps to the task's trace (docs/operations/tracing.md).

import { scope } from "../replay/call.ts";
import { describe } from "../replay/failures.ts";
import type { Run } from "../replay/run.ts";
import type { StepFunction } from "../replay/steps.ts";
import { type Attributes, CARRIERS, type Span, type Telemetry, type TraceContext, telemetry } from "../telemetry.ts";
import type * as wire from "../wire.ts";

const SPAN = Symbol.for("OpenTelemetry Context Key SPAN");
const SUPPRESSED = Symbol.for("OpenTelemetry SDK Context Key SUPPRESS_TRACING");
const INVALID_SPAN_ID = "0000000000000000";
const KIND_CONSUMER = 4;
const STATUS_ERROR = 2;

export class AttemptSpans {
  readonly run: Span;
  readonly #api: Telemetry;
  #open: Span;

  /** Starts the `run` span, if the task has a trace and the program uses OpenTelemetry. */
  static start(assignment: wire.Assignment): AttemptSpans | undefined {
    const api = assignment.traceparent === undefined ? undefined : telemetry();
    return api && new AttemptSpans(api, assignment);
  }

  private constructor(api: Telemetry, { traceparent, tracestate, task_id, task_type, epoch }: wire.Assignment) {
    const parent = api.propagation.extract(api.context.active(), { traceparent, tracestate }, CARRIERS);
    const attributes = {
      "messaging.system": "taskquorum",
      "messaging.operation.name": "run",
      "messaging.operation.type": "process",
      "messaging.destination.name": task_type,
      "messaging.message.id": task_id,
      "taskquorum.task_id": task_id,
      "taskquorum.task_type": task_type,
      "taskquorum.epoch": epoch,
    };
    this.#api = api;
    this.run = api.trace.getTracer("taskquorum").startSpan("run", { kind: KIND_CONSUMER, attributes }, parent);
    this.#open = this.run;
  }

  /** Ends the `run` span and starts the `complete` span, which lasts until the cluster has the result. */
  complete(): void {
    const { trace, context } = this.#api;
    this.run.end();
    this.#open = trace.getTracer("taskquorum").startSpan("complete", {}, context.active().setValue(SPAN, this.run));
  }

  fail(message: string): void {
    this.#open.setStatus({ code: STATUS_ERROR, message });
  }

  end(): void {
    this.#open.end();
  }
}

/**
 * The context of a task function. It suppresses the spans that start during a replay, because they would count a model's tokens
 * again. Wherever that leaves no parent, the parent is the `run` span of the current attempt.
 */
class FunctionContext implements TraceContext {
  readonly #run: Run;
  readonly #values: TraceContext;

  constructor(run: Run, values: TraceContext) {
    this.#run = run;
    this.#values = values;
  }

  getValue(key: symbol): unknown {
    if (key === SUPPRESSED && this.#run.isReplaying) return true;
    const value = this.#values.getValue(key);
    return key === SPAN && !isValid(value) ? this.#run.attempt.spans?.run : value;
  }

  setValue(key: symbol, value: unknown): TraceContext {
    return new FunctionContext(this.#run, this.#values.setValue(key, value));
  }

  deleteValue(key: symbol): TraceContext {
    const values = this.#values.deleteValue(key);
    // Code that removes the span wants a trace of its own.
    return key === SPAN ? values : new FunctionContext(this.#run, values);
  }
}

function isValid(span: unknown): boolean {
  return span !== undefined && (span as Span).spanContext().spanId !== INVALID_SPAN_ID;
}

/** Calls the task function inside its task's trace. */
export function inTrace<T>(run: Run, main: () => T): T {
  const api = run.attempt.spans && telemetry();
  if (api === undefined) return main();
  return api.context.with(new FunctionContext(run, api.context.active().deleteValue(SPAN)), main);
}

/** Gives each execution of a step's function a span, beneath the span that is current now. */
export function withSpan<T>(work: StepFunction<T>): StepFunction<T> {
  const api = telemetry();
  if (api === undefined) return work;
  const parent = api.context.active();
  if (!isValid(parent.getValue(SPAN))) return work;
  return async (given) => {
    const { run, step } = scope.getStore() ?? {};
    if (run === undefined || step === undefined) return work(given);
    const { kind, name } = step.call.entry;
    const attributes: Attributes = {
      "taskquorum.task_id": run.attempt.held.task_id,
      "taskquorum.epoch": run.attempt.epoch,
      "taskquorum.step.name": name,
      "taskquorum.step.kind": kind,
      "taskquorum.step.quota": step.quota,
    };
    const span = api.trace.getTracer("taskquorum").startSpan(`${kind} ${name}`, { attributes }, parent);
    try {
      return await api.context.with(parent.setValue(SPAN, span), () => work(given));
    } catch (error) {
      // The message is left out, because a provider's error can quote the prompt.
      span.setAttributes({ "error.type": describe(error).name });
      span.setStatus({ code: STATUS_ERROR });
      throw error;
    } finally {
      for (const [unit, amount] of Object.entries(step.cost)) span.setAttributes({ [`taskquorum.step.cost.${unit}`]: amount });
      span.end();
    }
  };
}
