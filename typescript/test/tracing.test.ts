import assert from "node:assert/strict";
import { test } from "node:test";
import { trace } from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import type { Context } from "../src/agent/index.ts";
import { serve, startAgent, startSite, until } from "./support.ts";

const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
const inSpan = <T>(name: string, work: () => Promise<T>) =>
  trace.getTracer("test").startActiveSpan(name, (span) => work().finally(() => span.end()));

async function job(ctx: Context) {
  await inSpan("chat", () => ctx.step("model", () => inSpan("request", async () => ctx.addCost({ tokens: 7 }))));
  await ctx.sleep(3_000);
  await ctx.effect("pay", () => Promise.reject(new RangeError("private"))).catch(() => {});
}

test("one trace runs from the submit through the attempts and steps, and a replay adds no span", async (t) => {
  process.env.TASKQUORUM_OTLP_ENDPOINT = await serve(t, (request, response) => request.resume().on("end", () => response.end()));
  const { client, servers } = await startSite();
  for (const keptMax of [0, 1]) {
    exporter.reset();
    const { stop } = startAgent(t, servers, { job }, { keptMax });
    await inSpan("route", () => client.submit("job"));
    await until(() => exporter.getFinishedSpans().some(({ name }) => name === "complete"));
    await stop();
    const spans = exporter.getFinishedSpans();
    const last = (name: string) => spans.findLast((span) => span.name === name);
    const names = ["chat", "complete", "effect pay", "request", "route", "run", "run", "step model"];
    assert.deepEqual(spans.map(({ name }) => name).sort(), names);
    assert.equal(new Set(spans.map((span) => span.spanContext().traceId)).size, 1);
    for (const [child, parent] of Object.entries({ request: "step model", "step model": "chat", "effect pay": "run" })) {
      assert.equal(last(child)?.parentSpanContext?.spanId, last(parent)?.spanContext().spanId, child);
    }
    assert.equal(last("step model")?.attributes["taskquorum.step.cost.tokens"], 7);
    assert.deepEqual([last("effect pay")?.attributes["error.type"], last("effect pay")?.status], ["RangeError", { code: 2 }]);
  }
});
