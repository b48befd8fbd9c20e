"""Defines the arrays that the placement kernels work on, grouped by the meaning of a row.

The groups are named tuples because numba accepts those directly, so a kernel takes five arguments instead of fifty. All arrays
are C-contiguous and grow by doubling (`array_growth.grown`). Existing rows keep their meaning, and new rows hold fill values.

Terms used in this package:

* A *class* is a task type together with one set of requirements.
* A *form* is a set of classes that differ only in their preferences, so that the same agents can run all of them.
* A *lane* is a service class (critical, interactive, batch or best effort). It follows from a task's priority.
* A *partition* is a set of agents together with the classes that they can run. No class can run in two partitions.
* A *job* is all descendants of one task. The tasks without a parent count together as job 0.
* A *slice* is a batch of up to SLICE_TASKS tasks whose placement is optimised together.
* A task's *area* is its dominant share of the cluster times its predicted duration, in share-microseconds.
* A *cell* is a scalar that is stored in an array so that a kernel can update it.
"""

from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

I8 = NDArray[np.uint8]
I16 = NDArray[np.int16]
I32 = NDArray[np.int32]
I64 = NDArray[np.int64]
U16 = NDArray[np.uint16]
U32 = NDArray[np.uint32]
U64 = NDArray[np.uint64]
F64 = NDArray[np.float64]

# Values of `Tasks.state`.
FREE: Final = 0
"""The row is unused. Free rows are linked through `Tasks.sibling`."""
QUEUED: Final = 1
"""The task is waiting in its group's heap."""
STALLED: Final = 2
"""The task cannot be placed, because every agent that has room is on its list of excluded agents. It is kept out of the queue
until more capacity appears, so that it does not block other tasks.
"""
PENDING: Final = 3
"""The scheduler has chosen an agent for the task, but the assignment is not yet committed to the log. The capacity that the task
needs already counts as used.
"""
HELD: Final = 4
"""The task's assignment to an agent has been committed to the log."""
DEAD: Final = 5
"""The task is gone, but its row is still linked in a heap or in the stalled list. The row is freed when it is next reached."""
GATHERED: Final = 6
"""The task is waiting, but is not in any of the queue's heaps. This state has two uses. A member of a gang (tasks that must start
together) has it while the gang is incomplete or another member holds the gang's place in the queue. Any other task has it while
an agent has prefetched the task (see prefetch_kernels.py).
"""

# Bits of `Tasks.flags`, as in `PolicyBatch.flags` (see `runtime::feed::flags`).
PREEMPTIBLE: Final = 1
CHECKPOINTED: Final = 2
IDEMPOTENT: Final = 4
AHEAD: Final = 8
"""An agent has prefetched the task."""
LAST_CHANCE: Final = 16
"""The task has one attempt left, and may wait for a good agent."""
RESUMES: Final = 32
"""The task resumes after a wait. The batch's `agent` column then holds the agent that ran it last."""
LATE: Final = 64
"""The log has recorded that the task is expected to miss its deadline. Only the policy sets this flag."""
URGENT: Final = 128
"""The task was moved up one service class, for example from batch to interactive, because its deadline is near. Only the
scheduler sets this flag.
"""
HAS_STEPS: Final = 1 << 8
IN_EFFECT: Final = 1 << 9
IN_GANG: Final = 1 << 10
"""The task was submitted in a gang. Unlike `Tasks.gang`, this stays set once the gang has started."""
BORROWS_PRIORITY: Final = 1 << 11
"""The task has the priority of a more urgent task that waits for its claims."""
SUSPENDED: Final = 1 << 12
"""The attempt has ended because its function waits."""
NOT_RETRYABLE: Final = 1 << 13

# Kinds of change to a task that the scheduler receives from the state machine. The values match `PolicyBatch.op`.
OP_READY: Final = 1
OP_GONE: Final = 2
OP_TAKEN: Final = 3
OP_FREED: Final = 4

# Indexes into `Queue.cell`.
USED: Final = 0
"""Number of task rows that have ever been used. Later rows are untouched."""
FREE_HEAD: Final = 1
QUEUED_COUNT: Final = 2
DEAD_COUNT: Final = 3
PENDING_COUNT: Final = 4
HELD_COUNT: Final = 5
STALLED_COUNT: Final = 6
"""Length of `Queue.stalled`, the list of tasks that exclude every agent with room. It includes tasks that have since been
removed.
"""
ACTIVE_COUNT: Final = 7
"""Number of groups in `Groups.active`."""
CAPACITY: Final = 8
"""Version number that increases whenever an agent may have gained free capacity."""
STALLED_AT: Final = 9
"""Value that the `CAPACITY` counter had when the STALLED tasks were last put back in the queue."""
MATCH_NEXT: Final = 10
"""Row of the `Match` cache that the next cache miss will overwrite."""
GROUPS_USED: Final = 11
"""Number of group rows that have ever been used."""
GROUPS_FREE: Final = 12
"""Head of the list of free group rows, or −1 if it is empty. The list is linked through `Groups.klass`."""
MATCH_ASKED: Final = 13
"""Number of lookups in the match cache. `MATCH_MADE` counts the misses."""
MATCH_MADE: Final = 14
RESERVED_COUNT: Final = 15
"""Number of agents in `Reservations.agents`."""
BESIDE_COUNT: Final = 16
"""Number of groups in `Groups.beside`."""
LIMIT_OPENED: Final = 17
"""Set to 1 when an attempt that counted against a concurrency or rate limit finishes. It is cleared once the tasks that wait for
a limit have been checked again.
"""
WAKE_AT: Final = 18
"""Earliest time at which a rate limit that has been reached allows another task to start, or 0 if no task waits for one."""
SLACK_AT: Final = 19
"""Time of the next deadline check, or 0 if no queued task has a deadline."""
SETTLED: Final = 21
"""Set to 1 if the last batch of placed tasks did not compete for capacity. Each task then has its best agent, so there is no need
to look for a better assignment.
"""
CELLS: Final = 32

# Indexes into `Scores.cell`.
SCORED_VERSION: Final = 0
"""Value of `Agents.version` for which the cached scores are valid."""
SCORED_NEXT: Final = 1
"""Row of the score cache that is evicted next."""
SCORED_ASKED: Final = 2
"""Number of lookups in the score cache. `SCORED_MADE` counts the misses. Neither counter is ever reset."""
SCORED_MADE: Final = 3
SCORED_USED: Final = 4
"""Number of rows in use in the score cache."""
SCORED_CELLS: Final = 5

# Service classes, which the code calls "lanes". A task's priority determines its service class.
LANES: Final = 4
CRITICAL: Final = 0
INTERACTIVE: Final = 1
BATCH: Final = 2
BEST_EFFORT: Final = 3

# Indexes into `Shares.mean`.
MEAN_RUN_US: Final = 0
"""Mean duration of finished attempts, in microseconds."""
MEAN_COUNT: Final = 1
MEANS: Final = 4

# Rules for ordering the queue.
BY_AREA: Final = 0
"""The order used in production. It picks the service class and then the tenant that has used the least of its fair share. Among
that tenant's tasks, it prefers those that need little work or have waited long, and within a graph those on the longest remaining
path.
"""
BY_SUBMIT: Final = 1
"""Baseline for benchmarks: first come, first served, regardless of tenant and priority."""
BY_CHANCE: Final = 2
"""Baseline for benchmarks: a fixed pseudo-random order of the task ids."""


class Tasks(NamedTuple):
    """Has one row for each queued, pending or assigned task. Times are microseconds of cluster time."""

    hi: U64
    lo: U64
    klass: I64
    priority: I64
    tenant: I64
    limit: I64
    """The task's row in `Limits`, or 0 if it has no concurrency or rate limit."""
    gang: I64
    """The task's row in `Gangs`, or 0 if it is not in a gang."""
    job: I64
    flags: U16
    """Bit set of PREEMPTIBLE and the constants that follow it."""
    deadline: I64
    """Cluster time by which the task must finish, or 0 if it has no deadline."""
    path: I64
    """Predicted duration, in microseconds, of the longest chain of tasks that must run after this task in its graph."""
    unit: I64
    """Row of the task's graph in `UnitCosts`, or −1 for a standalone task."""
    group: I64
    """The task's row in `Groups` while it is queued."""
    first: I64
    """Primary sort key within a group of queued tasks. Tasks are served in ascending order of `first`, `second` and id. A
    standalone task uses the revision at which it was submitted. A task in a graph uses the negated length of its longest
    remaining path, so that long paths start first.
    """
    second: I64
    """Secondary sort key. A standalone task uses its position in the submit request. A task in a graph uses its number of
    dependent tasks (most first), followed by its position.
    """
    ready: I64
    """Time at which the task became ready."""
    expected: I64
    """Run time in microseconds as estimated by the submitter. If there is no estimate, the field holds the negative value −1 −
    log2(input size) / 2, so that tasks with very different input sizes are queued in separate groups. It is 0 if the input size
    is unknown too.
    """
    size: F64
    """Natural logarithm of the input size, or 0 if no size was given."""
    epoch: I64
    state: I8
    agent: I64
    devices: I64
    """Bit set of the devices that the task leases on its agent."""
    since: I64
    """Time at which the assignment was proposed or made."""
    ends: I64
    """Predicted finish time: `since` plus the predicted duration."""
    bound: I64
    """90th percentile of the attempt's duration in microseconds, as predicted when it was placed."""
    charge: F64
    """Usage that was charged to the task's tenant for fair sharing: the task's fraction of the cluster multiplied by its duration
    in microseconds.
    """
    excluded: I64
    """Offset of the task's excluded agents in `Queue.pool`, or −1 if it has none. Each list in the pool ends with −1."""
    failed_on: I64
    """Offset in `Queue.pool` of the agents that the task avoids because it has failed on them, or −1."""
    patient_until: I64
    """Until this time, the task waits instead of going to an agent in `failed_on`."""
    child: I64
    sibling: I64
    after: I64
    """Next task in the linked list of tasks on the same agent, or −1 at the end."""
    previous: I64


class Gangs(NamedTuple):
    """Has one row for each gang, which is a set of tasks that must start together. Row 0 is unused."""

    size: I64
    """Number of members that must start together."""
    waiting: I64
    """Number of members that are waiting."""
    first: I64
    """Row of the first waiting member, or −1. The members are linked through `Tasks.after`."""
    leader: I64
    """Row of the member that represents the gang in the queue, or −1."""
    blocked: I64
    """Value of the `CAPACITY` counter when the gang last did not fit."""


class Queue(NamedTuple):
    """Holds the ready queue's lookup table from task id to row, and its counters. The order of the tasks is kept in `Groups`."""

    table: I64
    """Open-addressing hash table from task id to row. Its size is a power of two, it is at most half full, and −1 is an empty
    slot.
    """
    blocked: I64
    """For each task class, the value of the `CAPACITY` counter when no agent had room for the class. The class is skipped until
    the counter changes, which means that capacity may have been freed.
    """
    stalled: I64
    pool: I64
    """Lists of the agents that tasks exclude or avoid."""
    gangs: Gangs
    cell: I64


class Groups(NamedTuple):
    """Has one row for each group of similar queued tasks. Each group keeps its tasks in a pairing heap.

    The tasks of a group have the same tenant, job, requirements, priority and limits, so they only need to be ordered by arrival
    (or by rank within a graph). All other ordering rules compare whole groups. The cost of choosing the next task therefore
    depends on the number of groups and not on the number of tasks.
    """

    table: I64
    """Open-addressing hash table from group key to row. Its size is a power of two, it is at most half full, and −1 is an empty
    slot.
    """
    unit: I64
    job: I64
    tenant: I64
    klass: I64
    priority: I64
    limit: I64
    expected: I64
    """Expected duration of the group's tasks in microseconds, rounded to ESTIMATE_STEPS steps per doubling. It is 0 if the tasks
    have no estimate of their own, and the duration predicted for their class is used instead.
    """
    root: I64
    """Task row at the root of the group's heap, or −1 if the heap is empty."""
    active: I64
    """Unordered list of the groups that have queued tasks and can be served."""
    active_at: I64
    """Index of each group in `active`, or −1 if the group is not active."""
    beside: I64
    """Groups that have queued tasks but are set aside because their concurrency or rate limit has been reached."""


class Limits(NamedTuple):
    """Holds the concurrency and rate limits and their current usage.

    `key`, `most`, `rate` and `interval` have one row per limit, `running` has one row per concurrency key, and `next_at` has one
    row per rate key. Row 0 of each array means "no limit".
    """

    key: I64
    most: I64
    """A task with this limit cannot start while this many attempts with the same concurrency key are running."""
    rate: I64
    interval: I64
    """Minimum time between two starts, in microseconds."""
    running: I64
    """Number of pending or assigned attempts with each concurrency key."""
    next_at: I64
    """Earliest time at which the next task with each rate key may start."""


class Times(NamedTuple):
    """Holds the duration predictions for each task class, and counts the class's running attempts.

    `prediction_kernels.settle` writes the predictions. The predicted median is stored separately, in `Shares.median`.
    """

    width: F64
    """90th percentile of the duration, as a multiple of the median."""
    straggle: F64
    """95th percentile of the duration, as a multiple of the median. An attempt that runs longer is a straggler."""
    most: F64
    """Upper limit for the class's predicted 90th percentile, in microseconds."""
    slope: F64
    """The predicted duration grows with the input size raised to this power."""
    size: F64
    """Logarithm of the input size for which the median duration is predicted. It is the mean over the finished tasks, or over the
    waiting tasks if none has finished yet.
    """
    running: I64
    """Number of pending or assigned attempts."""
    started: I64
    """Sum of the start times of the running attempts."""
    moved: I8
    """Whether a task of the class has finished since its prediction was last computed."""


class Accounts(NamedTuple):
    """Records the usage of service classes and tenants for fair sharing (see share_kernels.py).

    Row 0 covers the whole cluster, and each further row one partition. The columns are called parties. The first LANES parties
    are the service classes, and the tenants follow.
    """

    used: F64
    """Usage so far (fraction of the cluster × microseconds) divided by the party's weight. The lowest value is served first."""
    last: F64
    """The amount that the party's latest task added to `used` when it was placed."""
    competed: I64
    """The latest value of `turn` at which the party had a task that could have been placed."""
    turn: I64
    """Number of tasks placed so far, for each row."""
    slots: I64
    """Number of slots, for each row."""
    critical: I64
    """Number of slots that critical tasks occupy, for each row."""
    waiting: I64
    """Number of waiting tasks in the whole cluster, for each party."""
    partition: I64
    """The row of each task class. It is 0 if the cluster is not divided, or if no agent can run the class."""
    reach: I64
    """Number of slots on the agents that can run each task class, or 0 if it is not known."""
    freed_at: I64
    """Time at which an attempt of each task class last ended."""


class Shares(NamedTuple):
    """Tracks how much capacity each service class, tenant and concurrency or rate limit has used. Also holds the predicted
    duration and resource needs of each task class.
    """

    weight: F64
    """Fair-share weight of each tenant."""
    accounts: Accounts
    median: F64
    """Predicted median duration of each class, in microseconds."""
    late: F64
    """Predicted 90th percentile duration of each class, in microseconds."""
    share: F64
    """Dominant share of each class: the largest fraction of any cluster resource that one of its tasks needs."""
    total: I64
    """Total amount of each resource on all agents that can accept tasks."""
    mean: F64
    limits: Limits
    times: Times


class UnitCosts(NamedTuple):
    """Has one row for each graph that has a task known to the policy."""

    area: F64
    """Predicted work left in the graph: the sum, over its unfinished tasks, of the task's fraction of the cluster times its
    duration in microseconds.
    """
    since: I64
    """Time at which the graph's first task became ready."""


class Classes(NamedTuple):
    """Has one row for each task class, which is a task type together with one set of requirements.

    The required capabilities of all classes are stored back to back in the `need_*` arrays. A full matrix would be mostly empty,
    because each class requires only a few of the many capabilities.
    """

    need_from: I64
    need_count: I64
    need_dimension: I64
    need_min: I64
    need_weight: I64
    demand: I64
    labels: U64
    kind: I64
    """The task type's bit in `Agents.kinds`."""
    task_type: I64
    """Index of the task type in `Fleet.kind_names`."""
    tenant: I64
    """A number for the class's tenant, counted from 1."""
    form: I64
    """Index of the class's "form", which is shared by all classes that differ only in their preferences and can therefore run on
    the same agents. It is 0 if the scheduler has not received the class's description yet.
    """
    match_row: I64
    """The class's row in the `Match` cache, or −1 if it is not cached."""
    seen: I64
    """Number of tasks of the class that have become ready so far. These counts estimate the mix of future tasks."""


class Agents(NamedTuple):
    """Has one row for each agent. The row number is the agent's index in the updates that the scheduler receives."""

    capability: I32
    """Declared level of each requested capability, in basis points, or −1 if the agent does not declare it."""
    learned: I32
    """Capability levels adjusted by task outcomes. They affect scores only, never eligibility."""
    outcomes: F64
    """Number of task outcomes seen for each capability, with older outcomes counting less. `worth` holds their mean quality, from
    0 to 1.
    """
    worth: F64
    total: I64
    leased: I64
    labels: U64
    kinds: U64
    """Bit set of the task types that the agent accepts. It only covers types for which a task has been submitted."""
    placeable: I8
    epoch: I64
    load: I32
    """Running mean of the reported CPU, memory and network load, in basis points."""
    in_use: I32
    """The part of `load` that reduces free capacity. It is 0 for an agent whose load only affects its rank."""
    node: I64
    rank: I64
    """Position of the agent when sorted by id. It is the final tie-breaker."""
    tasks: I64
    """First task in the agent's list of leased tasks, or −1. The list is linked through `Tasks.after`."""
    reserved_for: I64
    """Row of the waiting task for which the last scheduling round reserved the agent, or −1."""
    succeeded: I64
    failed: I64
    node_total: I64
    """Number of slots on each node, used to spread tasks across nodes."""
    node_leased: I64
    device_size: I64
    """Capacity of one device for each resource, or 0 if the resource is not divided into devices."""
    device_from: I64
    """Index in `device_leased` of the first device of each resource."""
    device_leased: I64
    """Leased amount of each device. The array has no columns until an agent with devices registers."""
    changed: I64
    """Counter that increases whenever the agent's leases change."""
    most: I64
    """Largest amount of each resource on any single agent. Indexed by resource, not by agent."""
    measured: I64
    """Column of `load` that measures each resource, or −1 if none does. Indexed by resource, not by agent."""
    version: I64
    """Single counter that increases whenever a static property of any agent changes."""


class Deltas(NamedTuple):
    """Holds a batch of changes to tasks, with one row per change. Fields that a change does not use are 0, except for `unit`,
    which is −1.
    """

    op: I8
    ids: U64
    """The two halves of each task id in native byte order, as u64[n, 2]."""
    epoch: U32
    klass: I64
    agent: U32
    priority: I64
    tenant: U32
    unit: I64
    limit: I64
    gang: I64
    job: I64
    flags: U16
    """For a finished attempt, `apply_deltas` adds the task's flags."""
    devices: I64
    deadline: I64
    path: I64
    first: I64
    second: I64
    ready: U64
    expected: I64
    success: I8
    run_us: U64
    size: F64
    """Logarithm of the input size, or 0 if no size was given. For a finished attempt, `apply_deltas` fills it in."""
    bound: I64
    """For a finished attempt, the p90 duration predicted at its start (`Tasks.bound`). `expected` holds the median."""
    since: I64
    """For a finished attempt, its start time (`Tasks.since`)."""


class Match(NamedTuple):
    """Caches how well each recently used class matches each agent, regardless of current load."""

    value: I16
    """Match in basis points, or −1 if the agent cannot run the class even when idle."""
    success: I16
    """The `success` score term, by row and agent."""
    records: I64
    """The recent failures of agents, sorted by task type. The columns are the task type, the agent, its success rate in basis
    points, and the `Classes.tenant` for which the agent is paused. That is 0 for none and −1 for all (see reliability.py).
    An agent has one row for each such tenant.
    """
    at: I64
    """Value of `Agents.version` when the row was computed."""
    owner: I64
    peer: I64
    """For each set of classes that can run on the same agents (`Classes.form`), the cache row that was computed last, or −1. The
    other classes of the set reuse that row to see which agents are eligible.
    """
    level: I32
    """Transposed copy of `Agents.learned`, so that one capability can be read sequentially for all agents. Each i32 packs the
    levels of two capabilities (see pair_kernels.py), which gives the shape [capabilities / 2, agents].
    """
    level_at: I64
    """For each row of `level`, the value of `Agents.version` when the row was copied."""
    pair: I64
    """Scratch space for matching one class. `pair` lists the rows of `level` that hold the capabilities that the class requests,
    `weight` holds their weights, and `weighted` receives each agent's weighted sum. `weighted` and `level` are padded to whole
    blocks of agents.
    """
    weight: I32
    weighted: I32
    fit: I16
    """Cached `fit` score term by row and agent. Only used when agents have devices (see device_kernels.py)."""
    fit_at: I64
    """Value of `Agents.changed` when the fit was computed, or −1 if it has not been computed."""
    mix: I64
    """The most common task classes that need devices such as GPUs. Future tasks are assumed to resemble them."""
    mix_weight: I64
    """Fraction of all tasks that belongs to each class in `mix`, in basis points."""
    mix_able: I8
    """Whether each agent could ever run each class in `mix`, as u8[agents, mix]."""


class Scores(NamedTuple):
    """Caches each agent's score for recently placed tasks (see score_kernels.py). Task classes with the same hard requirements
    (`Classes.form`) share a row.
    """

    value: I32
    """Cached score by row and agent, in basis points times SCALE, or −1 if such a task does not fit on the agent now. It leaves
    out the match and spread terms, which are added when an agent is chosen.
    """
    form: I64
    """The set of task classes (a value of `Classes.form`) whose scores each row holds, or −1 for an unused row."""
    klass: I64
    """For each row, one task class that is used to recompute the row's scores. That class must be in the `Match` cache."""
    spread: I32
    """Current weighted `spread` term of each agent, which rewards free slots on the agent's node."""
    node: I32
    """Node index of each agent."""
    total: I32
    """Scratch space for the total scores of one class. It is padded with −1 to a whole number of blocks."""
    top: I32
    """Highest score in each block of `total`."""
    standings: I64
    """Score terms that do not depend on the class, as i64[agents, TERMS + 1] (see `match_kernels.stand`)."""
    seen: I64
    """Value of `Agents.changed` when each agent was scored, or −1 if the agent must be scored again."""
    weights: I64
    """Term weights with which the cached scores were computed."""
    rest: I64
    """Copy of `weights` with the weight of the match term set to 0."""
    cell: I64
    """Counters, indexed by the SCORED_* constants."""


class Reservations(NamedTuple):
    """Holds the reservations of the latest scheduling round (see reserve_kernels.py)."""

    agents: I64
    """The reserved agents, in the order in which they were reserved."""
    at: I64
    """For each reserved agent, the time until which other tasks may use all of its free capacity."""
    extra: I64
    """For each reserved agent, the amount of each resource that other tasks may use for longer than that."""
    wanted_by: I64
    """For each agent, the first task with a reservation that could run on it, or −1."""
    searches: I64
    """For each partition, the number of searches for a reservation since its first reservation in this round."""
    closed: I64
    """Scratch space for the reserved agents that one task must not use. The list ends with −1."""


class Slice(NamedTuple):
    """Holds the output of one scheduling round, with one row per placed task in the order of placement, and the round's scratch
    space.
    """

    task: I64
    agent: I64
    terms: I16
    """Score terms of each task on its chosen agent, as i16[tasks, TERMS]."""
    other: I64
    """Runner-up agent for each task. The entry is left unchanged if there was no runner-up."""
    other_terms: I16
    values: F64
    """Sort value of each group. This array and the next three are filled by `order_kernels.open_flows`."""
    places: I64
    heaps: I64
    flows: I64
    job_at: I64
    """For each group, the index of its job in `job_running`. Both are filled by `turn_kernels.count_running`."""
    job_running: I64
    spread: I64
    """The `spread` score term of each node."""
    reservations: Reservations
