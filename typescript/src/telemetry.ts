// Finds the OpenTelemetry SDK that the program has registered, if any.
//
// Every copy of `@opentelemetry/api` 1.x shares one global registry. Reading it needs no import, so the package stays optional,
// also for bundlers.

export type Attributes = Record<string, string | number | undefined>;
type Carrier = Record<string, string | undefined>;

export interface TraceContext {
  getValue(key: symbol): unknown;
  setValue(key: symbol, value: unknown): TraceContext;
  deleteValue(key: symbol): TraceContext;
}

export interface Span {
  spanContext(): { spanId: string };
  setAttributes(attributes: Attributes): unknown;
  setStatus(status: { code: number; message?: string }): unknown;
  end(): void;
}

export interface Telemetry {
  trace: {
    getTracer(name: string): {
      startSpan(name: string, options: { kind?: number; attributes?: Attributes }, parent: TraceContext): Span;
    };
  };
  context: { active(): TraceContext; with<T>(context: TraceContext, work: () => T): T };
  propagation: {
    inject(context: TraceContext, carrier: Carrier, setter: typeof CARRIERS): void;
    extract(context: TraceContext, carrier: Carrier, getter: typeof CARRIERS): TraceContext;
  };
}

const REGISTRY = Symbol.for("opentelemetry.js.api.1");

export const CARRIERS = {
  keys: (carrier: Carrier): string[] => Object.keys(carrier),
  get: (carrier: Carrier, name: string): string | undefined => carrier[name],
  set(carrier: Carrier, name: string, value: string): void {
    carrier[name] = value;
  },
};

export function telemetry(): Telemetry | undefined {
  const found = (globalThis as Record<symbol, Partial<Telemetry> | undefined>)[REGISTRY];
  return found?.trace && found.context && found.propagation ? (found as Telemetry) : undefined;
}

/** Returns the W3C `traceparent` and `tracestate` of the active span, or no headers if there is none. */
export function traceHeaders(): Record<string, string> {
  const api = telemetry();
  const carrier: Carrier = {};
  api?.propagation.inject(api.context.active(), carrier, CARRIERS);
  const { traceparent, tracestate } = carrier;
  if (!traceparent) return {};
  return tracestate ? { traceparent, tracestate } : { traceparent };
}
