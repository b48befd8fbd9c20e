// Measures the CPU, memory and network load of the agent's machine, each from 0 to 1, by the same rules as the Python SDK.

/**
 * The source code of a class that the heartbeat thread uses. It is a string for the same reason as the thread's own code.
 *
 * The constructor takes the folder that contains `proc` and `sys`. `read` returns the load since the previous reading, and never
 * throws. In a container, CPU and memory are relative to the tightest limit of its cgroup and of that cgroup's ancestors. A
 * missing or unreadable number is NaN, and is reported as 0.
 */
export const LOAD_METER_SOURCE: string = String.raw`class LoadMeter {
  /** A shorter interval would mostly measure noise, so the previous reading is used again. */
  static INTERVAL_MS_MIN = 250;
  /** The assumed capacity of a network interface in each direction, if the system does not report one. */
  static NETWORK_MBIT = 1000;
  /** Version 1 of cgroups shows a larger number than this if there is no limit. */
  static UNLIMITED_BYTES = 2 ** 62;

  fs = process.getBuiltinModule("node:fs");
  os = process.getBuiltinModule("node:os");

  constructor(root) {
    this.root = root;
    this.cpuLimit = this.tightestLimit("cpu", (folder) => this.quota(folder));
    this.memoryLimit = this.tightestLimit("memory", (folder) => this.limitBytes(folder));
    this.before = this.counters();
  }

  read() {
    const { before } = this;
    const elapsedMs = performance.now() - before.atMs;
    if (this.load !== undefined && elapsedMs < LoadMeter.INTERVAL_MS_MIN) return this.load;
    const now = this.counters();
    const share = (value) => Math.round(Math.min(1, Math.max(0, value || 0)) * 10000) / 10000;
    this.before = now;
    this.load = {
      cpu: share(this.cpu(before.cpu, now.cpu)),
      memory: share(this.memory()),
      network: share(this.network(before.carried, now.carried, elapsedMs)),
    };
    return this.load;
  }

  counters() {
    const atMs = performance.now();
    const cpu = this.cpuLimit === undefined ? this.machineTimes() : this.cgroupTimes(atMs);
    return { atMs, cpu, carried: this.carried() };
  }

  // ---- CPU ----

  cpu(before, now) {
    return (now.busy - before.busy) / (now.total - before.total);
  }

  machineTimes() {
    // On Linux, os.cpus() would also read a file for each processor.
    const line = /^cpu +(.*)/.exec(this.text("proc/stat"));
    if (line !== null) {
      const ticks = line[1].split(" ").slice(0, 8).map(Number);
      const [, , , idle, iowait] = ticks;
      const total = ticks.reduce((sum, count) => sum + count, 0);
      return { busy: total - idle - iowait, total };
    }
    const sums = { busy: 0, total: 0 };
    for (const { times } of this.orElse([], () => this.os.cpus())) {
      const busy = times.user + times.nice + times.sys + times.irq;
      sums.busy += busy;
      sums.total += busy + times.idle;
    }
    return sums;
  }

  cgroupTimes(atMs) {
    const { limit, folder, below } = this.cpuLimit;
    let usedUs = this.members(folder + "/cpu.stat").get("usage_usec");
    // Version 1 counts the time in the controller cpuacct, which has its own folder.
    usedUs ??= this.number("sys/fs/cgroup/cpuacct/" + below + "/cpuacct.usage") / 1000;
    return { busy: usedUs / 1000, total: atMs * limit };
  }

  /** Returns a cgroup's CPU quota as a number of processors. */
  quota(folder) {
    const [quota, period] = this.text(folder + "/cpu.max").split(" ");
    if (quota) return Number(quota) / Number(period);
    return this.number(folder + "/cpu.cfs_quota_us") / this.number(folder + "/cpu.cfs_period_us");
  }

  // ---- memory ----

  memory() {
    if (this.memoryLimit === undefined) return this.orElse(NaN, () => this.machineMemory());
    const { limit, folder } = this.memoryLimit;
    const used = this.number(folder + "/memory.current") || this.number(folder + "/memory.usage_in_bytes");
    const stat = this.members(folder + "/memory.stat");
    // In version 1, only the fields that start with total_ include the cgroups below.
    const bytesOf = (name) => stat.get("total_" + name) ?? stat.get(name) ?? 0;
    // The page cache does not count, because the kernel reclaims it before the limit is reached.
    return (used - bytesOf("inactive_file") - bytesOf("active_file")) / limit;
  }

  machineMemory() {
    // On macOS, os.freemem() counts the file cache as used, so every machine would look full.
    if (process.platform === "darwin") return process.memoryUsage.rss() / this.os.totalmem();
    return 1 - this.os.freemem() / this.os.totalmem();
  }

  limitBytes(folder) {
    const limit = this.number(folder + "/memory.max") || this.number(folder + "/memory.limit_in_bytes");
    return limit < LoadMeter.UNLIMITED_BYTES ? limit : NaN;
  }

  // ---- network ----

  /** Returns the load of the busiest interface in its busier direction. */
  network(before, now, elapsedMs) {
    let busiest = 0;
    for (const [name, { received, sent }] of now) {
      const earlier = before.get(name) ?? { received, sent };
      const bytes = Math.max(received - earlier.received, sent - earlier.sent);
      if (!(bytes > 0)) continue;
      const capacityMbit = this.number("sys/class/net/" + name + "/speed") || LoadMeter.NETWORK_MBIT;
      const usedMbit = (bytes * 8) / 1000 / elapsedMs;
      busiest = Math.max(busiest, usedMbit / capacityMbit);
    }
    return busiest;
  }

  /** Returns the bytes received and sent by each network interface except loopback. */
  carried() {
    const carried = new Map();
    for (const [, name, fields] of this.text("proc/net/dev").matchAll(/^ *(\S+): *(.*)$/gm)) {
      const counts = fields.split(/ +/).map(Number);
      if (!name.startsWith("lo")) carried.set(name, { received: counts[0], sent: counts[8] });
    }
    return carried;
  }

  // ---- cgroups and files ----

  /** Returns the lowest limit of this process's cgroup and its ancestors, with that cgroup's folder, or undefined. */
  tightestLimit(controller, limitOf) {
    const paths = new Map();
    for (const [, controllers, path] of this.text("proc/self/cgroup").matchAll(/^\d+:([^:\n]*):(.*)$/gm)) {
      for (const name of controllers.split(",")) paths.set(name, path);
    }
    const isVersion1 = paths.has(controller) && this.exists("sys/fs/cgroup/" + controller);
    const mount = isVersion1 ? "sys/fs/cgroup/" + controller : "sys/fs/cgroup";
    const own = paths.get(isVersion1 ? controller : "") ?? "";
    // In a container, the path may refer to the host's hierarchy, which is not mounted. The container's cgroup is then the root.
    const parts = this.exists(mount + own + "/cgroup.procs") ? own.split("/").filter(Boolean) : [];
    let tightest;
    for (let depth = 0; depth <= parts.length; depth++) {
      const below = parts.slice(0, depth).join("/");
      const folder = mount + "/" + below;
      const limit = limitOf(folder);
      if (limit > 0 && limit < (tightest?.limit ?? Infinity)) tightest = { limit, folder, below };
    }
    return tightest;
  }

  members(file) {
    const lines = this.text(file).matchAll(/^(\S+) (\d+)$/gm);
    return new Map(Array.from(lines, ([, name, count]) => [name, Number(count)]));
  }

  number(file) {
    const text = this.text(file).trim();
    return /^\d+$/.test(text) ? Number(text) : NaN;
  }

  text(file) {
    return this.orElse("", () => this.fs.readFileSync(this.root + file, "utf8"));
  }

  exists(file) {
    return this.orElse(false, () => this.fs.existsSync(this.root + file));
  }

  /** Heartbeats must continue on any system, also without permissions or free file descriptors. */
  orElse(fallback, read) {
    try {
      return read();
    } catch {
      return fallback;
    }
  }
}`;
