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
  /** How long the limits are used before they are read again, because a running container can be resized. */
  static LIMITS_MS = 3000;

  fs = process.getBuiltinModule("node:fs");
  os = process.getBuiltinModule("node:os");

  constructor(root) {
    this.root = root;
    this.readLimits();
    this.before = this.counters();
  }

  read() {
    const { before } = this;
    const elapsedMs = performance.now() - before.atMs;
    if (this.load !== undefined && elapsedMs < LoadMeter.INTERVAL_MS_MIN) return this.load;
    if (performance.now() - this.limitsAtMs >= LoadMeter.LIMITS_MS) this.readLimits();
    const now = this.counters();
    const share = (value) => Math.round(Math.min(1, Math.max(0, value || 0)) * 10000) / 10000;
    this.before = now;
    this.load = {
      cpu: share(this.cpu(before, now, elapsedMs)),
      memory: share(this.memory()),
      network: share(this.network(before.carried, now.carried, elapsedMs)),
    };
    return this.load;
  }

  readLimits() {
    this.limitsAtMs = performance.now();
    this.cpuLimit = this.lowest(this.groups("cpu").map((group) => ({ ...group, limit: this.quota(group.folder) })));
    this.memoryLimit = this.lowest(this.memoryLimits(this.groups("memory")));
  }

  counters() {
    return { atMs: performance.now(), machine: this.machineTimes(), cgroup: this.cgroupTime(), carried: this.carried() };
  }

  // ---- CPU ----

  cpu(before, now, elapsedMs) {
    // A resize can move the lowest quota to another cgroup, whose time has not been measured before.
    const isCgroupMeasured = now.cgroup !== undefined && now.cgroup.folder === before.cgroup?.folder;
    if (isCgroupMeasured) return (now.cgroup.usedMs - before.cgroup.usedMs) / elapsedMs / this.cpuLimit.limit;
    return (now.machine.busy - before.machine.busy) / (now.machine.total - before.machine.total);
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

  /** Returns the CPU time of the cgroup that has the quota, or undefined if there is no quota. */
  cgroupTime() {
    if (this.cpuLimit === undefined) return undefined;
    const { folder, below } = this.cpuLimit;
    let usedUs = this.members(folder + "/cpu.stat").get("usage_usec");
    // Version 1 counts the time in the controller cpuacct, which has its own folder.
    usedUs ??= this.number("sys/fs/cgroup/cpuacct/" + below + "/cpuacct.usage") / 1000;
    return { folder, usedMs: usedUs / 1000 };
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

  /** Returns the limits of these cgroups that are below the machine's memory. */
  memoryLimits(groups) {
    const names = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    const limits = groups.flatMap(({ folder }) => names.map((name) => ({ folder, limit: this.number(folder + "/" + name) })));
    // Under version 1, this field also covers the ancestors that a container cannot see.
    const own = groups.at(-1).folder;
    limits.push({ folder: own, limit: this.members(own + "/memory.stat").get("hierarchical_memory_limit") });
    const machineBytes = this.orElse(0, () => this.os.totalmem()) || Infinity;
    return limits.filter(({ limit }) => limit < machineBytes);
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

  /** Returns this process's cgroup and its ancestors in the hierarchy that has the controller, the outermost first. */
  groups(controller) {
    const paths = new Map();
    for (const [, controllers, path] of this.text("proc/self/cgroup").matchAll(/^\d+:([^:\n]*):(.*)$/gm)) {
      for (const name of controllers.split(",")) paths.set(name, path);
    }
    const isVersion1 = paths.has(controller) && this.exists("sys/fs/cgroup/" + controller);
    const mount = isVersion1 ? "sys/fs/cgroup/" + controller : "sys/fs/cgroup";
    const own = paths.get(isVersion1 ? controller : "") ?? "";
    // In a container, the path may refer to the host's hierarchy, which is not mounted. The container's cgroup is then the root.
    const parts = this.exists(mount + own + "/cgroup.procs") ? own.split("/").filter(Boolean) : [];
    const groups = [];
    for (let depth = 0; depth <= parts.length; depth++) {
      const below = parts.slice(0, depth).join("/");
      groups.push({ folder: mount + "/" + below, below });
    }
    return groups;
  }

  /** Returns the first of the entries with the lowest limit, or undefined if none has a limit. */
  lowest(entries) {
    const limited = entries.filter(({ limit }) => limit > 0 && limit < Infinity);
    return limited.sort((one, other) => one.limit - other.limit)[0];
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
