import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir, totalmem } from "node:os";
import { dirname, join } from "node:path";
import { type TestContext, test } from "node:test";
import { LOAD_METER_SOURCE } from "../src/agent/machine-load.ts";

type Files = Record<string, string | number>;
type Load = { cpu: number; memory: number; network: number };
const LoadMeter: new (root: string) => { read(): Load } = new Function(`return ${LOAD_METER_SOURCE}`)();

/** Starts a meter on a machine with the files `before`. The returned function changes files, lets time pass and reads the load. */
function startMeter(t: TestContext, before: Files): (changes: Files, elapsedMs: number) => Load {
  const root = mkdtempSync(join(tmpdir(), "load-"));
  t.after(() => rmSync(root, { recursive: true }));
  const write = (files: Files): void => {
    for (const [name, content] of Object.entries(files)) {
      mkdirSync(dirname(join(root, name)), { recursive: true });
      writeFileSync(join(root, name), `${content}\n`);
    }
  };
  let nowMs = 5_000;
  t.mock.method(performance, "now", () => nowMs);
  write(before);
  const meter = new LoadMeter(`${root}/`);
  return (changes, elapsedMs) => {
    write(changes);
    nowMs += elapsedMs;
    return meter.read();
  };
}

/** Returns the load of a machine whose files change from `before` to `after` within one second. */
function measure(t: TestContext, before: Files, after: Files = {}): Load {
  return startMeter(t, before)(after, 1_000);
}

test("without limits, the CPU load is the machine's, and waiting for a disk is idle time", (t) => {
  const unlimited = { "proc/self/cgroup": "0::/", "sys/fs/cgroup/cpu.max": "max 100000", "sys/fs/cgroup/memory.max": "max" };
  const before = { ...unlimited, "proc/stat": "cpu  100 0 100 100 100 0 0 0 0 0" };
  const load = measure(t, before, { "proc/stat": "cpu  120 0 110 150 120 0 0 0 9 0" });
  assert.equal(load.cpu, 0.3);
  assert.ok(load.memory > 0 && load.memory < 1);
});

test("the tightest limits of version 2 cgroups count, without the page cache", (t) => {
  const pod = "sys/fs/cgroup/pod";
  const before = {
    "proc/self/cgroup": "0::/pod/agent",
    [`${pod}/agent/cgroup.procs`]: 1,
    [`${pod}/agent/cpu.max`]: "400000 100000",
    [`${pod}/agent/memory.max`]: "max",
    [`${pod}/cpu.max`]: "50000 100000",
    [`${pod}/cpu.stat`]: "usage_usec 1000000",
    [`${pod}/memory.max`]: 1000,
    [`${pod}/memory.current`]: 900,
    [`${pod}/memory.stat`]: "inactive_file 200\nactive_file 100",
  };
  assert.deepEqual(measure(t, before, { [`${pod}/cpu.stat`]: "usage_usec 1400000" }), { cpu: 0.8, memory: 0.6, network: 0 });
});

test("the limits of version 1 cgroups count in a container that sees the host's paths", (t) => {
  const before = {
    "proc/self/cgroup": "4:memory:/docker/a\n3:cpu,cpuacct:/docker/a",
    "sys/fs/cgroup/cpu/cpu.cfs_quota_us": 200000,
    "sys/fs/cgroup/cpu/cpu.cfs_period_us": 100000,
    "sys/fs/cgroup/cpuacct/cpuacct.usage": 0,
    "sys/fs/cgroup/memory/memory.limit_in_bytes": 1000,
    "sys/fs/cgroup/memory/memory.usage_in_bytes": 500,
    "sys/fs/cgroup/memory/memory.stat": "inactive_file 1\ntotal_inactive_file 100",
  };
  const after = { "sys/fs/cgroup/cpuacct/cpuacct.usage": 500_000_000 };
  assert.deepEqual(measure(t, before, after), { cpu: 0.25, memory: 0.4, network: 0 });
});

test("memory.high counts if it is the lowest limit", (t) => {
  const files = { "sys/fs/cgroup/memory.max": 2000, "sys/fs/cgroup/memory.high": 1000, "sys/fs/cgroup/memory.current": 500 };
  assert.equal(measure(t, files).memory, 0.5);
});

test("the version 1 limit of a parent that the container cannot see counts", (t) => {
  const files = {
    "proc/self/cgroup": "4:memory:/ecs/task/container",
    "sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712",
    "sys/fs/cgroup/memory/memory.usage_in_bytes": 500,
    "sys/fs/cgroup/memory/memory.stat": "hierarchical_memory_limit 1000",
  };
  assert.equal(measure(t, files).memory, 0.5);
});

test("the version 1 limit of a visible parent is compared with that parent's usage", (t) => {
  const pod = "sys/fs/cgroup/memory/pod";
  const files = {
    "proc/self/cgroup": "4:memory:/pod/agent",
    [`${pod}/memory.limit_in_bytes`]: 1000,
    [`${pod}/memory.usage_in_bytes`]: 800,
    [`${pod}/agent/cgroup.procs`]: 1,
    [`${pod}/agent/memory.usage_in_bytes`]: 100,
    [`${pod}/agent/memory.stat`]: "hierarchical_memory_limit 1000",
  };
  assert.equal(measure(t, files).memory, 0.8);
});

test("a limit above the machine's memory does not count", (t) => {
  const files = { "sys/fs/cgroup/memory.max": 2 * totalmem(), "sys/fs/cgroup/memory.current": 1 };
  assert.ok(measure(t, files).memory > 0);
});

test("the load follows a resize within a few seconds", (t) => {
  const container = (cpus: number, bytes: number, usedS: number): Files => ({
    "sys/fs/cgroup/cpu.max": `${cpus * 100_000} 100000`,
    "sys/fs/cgroup/cpu.stat": `usage_usec ${usedS * 1_000_000}`,
    "sys/fs/cgroup/memory.max": bytes,
    "sys/fs/cgroup/memory.current": 500,
  });
  const read = startMeter(t, container(2, 2000, 0));
  assert.deepEqual(read(container(1, 1000, 0.5), 1_000), { cpu: 0.25, memory: 0.25, network: 0 });
  assert.deepEqual(read(container(1, 1000, 2.5), 4_000), { cpu: 0.5, memory: 0.5, network: 0 });
  assert.deepEqual(read(container(4, 4000, 4.5), 4_000), { cpu: 0.125, memory: 0.125, network: 0 });
});

test("a new CPU quota does not count the time that was used before it", (t) => {
  const read = startMeter(t, { "proc/stat": "cpu  0 0 0 0 0 0 0 0" });
  const limited = { "sys/fs/cgroup/cpu.max": "100000 100000", "sys/fs/cgroup/cpu.stat": "usage_usec 900000000" };
  assert.equal(read({ ...limited, "proc/stat": "cpu  10 0 0 90 0 0 0 0" }, 4_000).cpu, 0.1);
  assert.equal(read({ "sys/fs/cgroup/cpu.stat": "usage_usec 900500000" }, 1_000).cpu, 0.5);
});

test("the network load is that of the busiest interface except loopback", (t) => {
  const line = (name: string, received: number, sent: number) => `  ${name}: ${received} 0 0 0 0 0 0 0 ${sent} 0 0 0 0 0 0 0`;
  const before = {
    "proc/net/dev": [line("lo", 0, 0), line("eth0", 0, 0), line("eth1", 0, 0)].join("\n"),
    "sys/class/net/eth0/speed": 100,
    "sys/class/net/eth1/speed": -1,
  };
  const after = { "proc/net/dev": [line("lo", 9e9, 9e9), line("eth0", 1e6, 5e6), line("eth1", 25e6, 0)].join("\n") };
  assert.equal(measure(t, before, after).network, 0.4);
});

test("a system without Linux's files still has a valid load", (t) => {
  const load = measure(t, {});
  assert.ok(Object.values(load).every((share) => share >= 0 && share <= 1));
  assert.ok(load.memory > 0);
});
