import assert from "node:assert/strict";
import { test } from "node:test";
import { startAgent, startSite, until } from "./support.ts";

const { client, servers } = await startSite();

test("a scheduled run has its due time, and is charged to a budget that asks for more", async (t) => {
  startAgent(t, servers, {
    digest: (ctx) => ctx.step("model", () => ctx.dueAt, { estimate: { money: 6_000_000 }, quota: "provider" }),
  });
  await client.budgets.put("support", { each: { money: "5.00 USD" }, period: "month", when_exhausted: "ask" });
  await client.quotas.put("provider", { requests_per_minute: 500 });
  await client.schedules.put("digest", { cron: "0 7 29 2 *", task: { task_type: "digest", budget: "support/42" } });
  assert.equal((await client.schedules.pause("digest")).paused, true);

  const due = new Date("2026-01-02T07:00:00Z");
  const { id } = await client.schedules.run("digest", { due_at: due });
  const question = await until(async () => (await client.budgets.get("support/42")).question);
  await client.budgets.answer("support/42", { raise_by: { money: "2.00 USD" }, question: question.id });
  assert.equal((await client.wait(id)).result, due.toISOString());
  assert.equal((await client.cost(id)).total.money, 6_000_000);
  assert.equal((await client.budgets.reset("support/42")).units.money?.spent, 0);

  assert.equal((await client.schedules.resume("digest")).paused, false);
  assert.ok(Array.isArray(await client.schedules.runs("digest")));
  await client.schedules.delete("digest");
  await assert.rejects(client.schedules.get("digest"), { status: 404 });
});

test("a list has every page", async () => {
  const names = Array.from({ length: 130 }, (_, at) => `a/${1000 + at}`);
  await Promise.all(names.map((name) => client.quotas.put(name, { concurrency: 1 })));
  const listed = await Array.fromAsync(client.quotas.list(), ({ id }) => id);
  assert.deepEqual(listed.slice(0, names.length), names);
});
