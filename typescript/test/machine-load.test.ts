import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { type TestContext, test } from "node:test";
import { LOAD_METER_SOURCE } from "../src/agent/machine-load.ts";

type Files = Record<string, string | number>;
type Load = { cpu: number; memory: number; network: number };
const LoadMeter: new (root: string) => { read(): Load } = new Function(`return ${LOAD_METER_SOURCE}`)();

/** Returns the load of a machine whose files change from `before` to `after` within one second. */
function measure(t: TestContext, before: Files, after: Files = {}): Load {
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
  write(after);
  nowMs += 1_000;
  return meter.read();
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
