"""The arrays the kernels work on, grouped by what a row is.

Named tuples, because numba takes them as they are: a kernel gets five groups instead of fifty arguments. All are
C-contiguous, grow by doubling (`array_growth.grown`), and keep their meaning when they do: a new row is all fill values.
"""

from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

I8 = NDArray[np.uint8]
I16 = NDArray[np.int16]
I32 = NDArray[np.int32]
I64 = NDArray[np.int64]
U32 = NDArray[np.uint32]
U64 = NDArray[np.uint64]
F64 = NDArray[np.float64]

# Row states of a task.
FREE: Final = 0
"""Not in use; `sibling` links the free rows."""
QUEUED: Final = 1
"""In its group's heap."""
STALLED: Final = 2
"""Excludes agents and found no other: out of its heap until capacity appears, so that it blocks no one."""
PENDING: Final = 3
"""Decided here, not yet confirmed by the log; its capacity counts as leased."""
HELD: Final = 4
"""Assigned by the log."""
DEAD: Final = 5
"""No longer a task, but still linked in a heap or in the stalled list; freed when it is reached."""
GATHERED: Final = 6
"""Waits in the list of its gang, while another member stands in the queue for it or some are missing; or, without a gang, was
fetched ahead by an agent (prefetch_kernels.py)."""

# Bits of `Tasks.flags`, as in `PolicyBatch.flags`.
PREEMPTIBLE: Final = 1
CHECKPOINTED: Final = 2
IDEMPOTENT: Final = 4
AHEAD: Final = 8
"""An agent has fetched it ahead."""
DIRECT: Final = 16
"""With `OP_TAKEN`: the log handed it over in the command that made it possible, without a decision."""
LATE: Final = 64
"""Of the policy's own: the log knows that it is not expected to end by its deadline."""
URGENT: Final = 128
"""Of the policy's own: its deadline has moved it one service class up."""

# Operations of a delta, as in `PolicyBatch.op`.
OP_READY: Final = 1
OP_GONE: Final = 2
OP_TAKEN: Final = 3
OP_FREED: Final = 4

# Cells of `Queue.cell`.
USED: Final = 0
"""Task rows ever used; rows beyond are untouched."""
FREE_HEAD: Final = 1
QUEUED_COUNT: Final = 2
DEAD_COUNT: Final = 3
PENDING_COUNT: Final = 4
HELD_COUNT: Final = 5
STALLED_COUNT: Final = 6
"""Entries of the stalled list, dead ones included."""
ACTIVE_COUNT: Final = 7
"""Groups in `Groups.active`."""
CAPACITY: Final = 8
"""Version that grows whenever some agent may take more than before."""
STALLED_AT: Final = 9
"""`CAPACITY` when the stalled tasks were last put back."""
MATCH_NEXT: Final = 10
"""The match row that makes room next."""
GROUPS_USED: Final = 11
"""Group rows ever used."""
GROUPS_FREE: Final = 12
"""Head of the free groups, linked through `Groups.klass`; −1 for none."""
MATCH_ASKED: Final = 13
"""How often a match row was asked for, and how often it had to be computed."""
MATCH_MADE: Final = 14
KEPT: Final = 15
"""The agent that the last slice kept for somebody, −1 for none."""
BESIDE_COUNT: Final = 16
"""Groups in `Groups.beside`."""
LIMIT_OPENED: Final = 17
"""1 when an attempt with a limit ended since groups last came back."""
WAKE_AT: Final = 18
"""When time opens the next limit that is closed, 0 for never."""
SLACK_AT: Final = 19
"""When deadlines are to be looked at next, 0 while no queued task has one."""
HARD_ROW: Final = 20
"""The task that has a place kept until it starts, −1 for none."""
SETTLED: Final = 21
"""1 when nobody stood in another's way in the last slice decided."""
CELLS: Final = 32

# Cells of `Scores.cell`.
SCORED_VERSION: Final = 0
"""`Agents.version` that the scores hold for."""
SCORED_NEXT: Final = 1
"""The row that makes room next."""
SCORED_ASKED: Final = 2
"""How often the scores of a form were asked for, and how often they were not kept: both are counted for ever."""
SCORED_MADE: Final = 3
SCORED_USED: Final = 4
"""Rows in use: those beyond were never taken."""
SCORED_CELLS: Final = 5

# Service classes ("lanes"), from the priority of a task.
LANES: Final = 4
CRITICAL: Final = 0
INTERACTIVE: Final = 1
BATCH: Final = 2
BEST_EFFORT: Final = 3

# Cells of `Shares.mean`.
MEAN_RUN_US: Final = 0
"""Mean duration of what finished, in microseconds."""
MEAN_COUNT: Final = 1
MEANS: Final = 4

# Rules of order.
BY_AREA: Final = 0
"""The product's: lane stride, tenant's virtual time, aged area, rank."""
BY_SUBMIT: Final = 1
"""First come, first served, whatever the tenant and priority: a baseline."""
BY_CHANCE: Final = 2
"""A fixed shuffle of the task ids: a baseline."""


class Tasks(NamedTuple):
    """One row a task the leader knows: queued, pending or held. Times are microseconds of cluster time."""

    hi: U64
    lo: U64
    klass: I64
    priority: I64
    tenant: I64
    limit: I64
    """Row of `Limits` by key, 0 for none."""
    gang: I64
    """Row of `Gangs`, 0 for none."""
    flags: I8
    """PREEMPTIBLE, CHECKPOINTED, IDEMPOTENT, AHEAD, LATE, URGENT."""
    deadline: I64
    """Cluster time by which it must have ended, 0 for none."""
    path: I64
    """Microseconds that what follows it in its graph is predicted to take."""
    unit: I64
    """Row of `UnitCosts` of the graph it belongs to, −1 for a lone task."""
    group: I64
    """Its row in `Groups` while it is queued."""
    first: I64
    """Order inside the group: lower `first`, then lower `second`, then lower id. Of a lone task the submit's revision, of
    a task of a graph its negative rank."""
    second: I64
    """Of a lone task its position in the submit, of a task of a graph (negative out-degree, position)."""
    ready: I64
    """When it became ready."""
    expected: I64
    """Microseconds it is expected to run by what the submitter said; else −1 − octaves of its size / 2, which keeps tasks of
    unlike sizes in groups of their own, or 0 without a size."""
    size: F64
    """ln of the size of its input, 0 when it was not told."""
    epoch: I64
    state: I8
    agent: I64
    devices: I64
    """Bit set of the devices it leases on its agent."""
    since: I64
    """When it was proposed or taken."""
    ends: I64
    """When it is predicted to end, from `since`."""
    bound: I64
    """Microseconds that nine of ten such attempts do not exceed, as predicted at `since`."""
    charge: F64
    """Share-microseconds its tenant was charged when it was placed."""
    excluded: I64
    """Where its excluded agents begin in the pool, −1 for none; a pool list ends with −1."""
    child: I64
    sibling: I64
    after: I64
    """Next task that leases from the same agent, −1 at the end."""
    previous: I64


class Gangs(NamedTuple):
    """One row a gang, from 1 on."""

    size: I64
    """Members that start together."""
    waiting: I64
    """Members that wait."""
    first: I64
    """First of them, linked through `Tasks.after`; −1 for none."""
    leader: I64
    """The member that stands in the queue, −1 for none."""


class Queue(NamedTuple):
    """The queue itself: the id table and the counters; the heaps are in `Groups`."""

    table: I64
    """Open addressing by id, a power of two, at most half full; −1 is empty."""
    blocked: I64
    """Per class: capacity version at which it found no agent; until that version changes it is not tried again."""
    stalled: I64
    pool: I64
    """Excluded agents of tasks that have any."""
    gangs: Gangs
    cell: I64


class Groups(NamedTuple):
    """Queued tasks that differ only in their arrival (or, within a graph, their rank): one pairing heap each.

    Every rule of order above the task compares groups, so a decision looks at groups, not at tasks.
    """

    table: I64
    """Open addressing by key, a power of two, at most half full; −1 is empty."""
    unit: I64
    tenant: I64
    klass: I64
    priority: I64
    limit: I64
    expected: I64
    """Expected duration in microseconds, in steps of ESTIMATE_STEPS an octave; 0 for the class's prediction."""
    root: I64
    """Heap root, −1 when empty."""
    active: I64
    """Groups with a heap, in no particular order."""
    active_at: I64
    """Where a group stands in `active`, −1 when it does not."""
    beside: I64
    """Groups with a heap that are not active, because their limit is closed."""


class Limits(NamedTuple):
    """What keys allow and were given. `key`, `most`, `rate` and `interval` have a row a limit, `running` one a concurrency
    key, `next_at` one a rate's key; row 0 of each is none."""

    key: I64
    most: I64
    """Attempts with the key beside which a task with this limit does not start."""
    rate: I64
    interval: I64
    """Microseconds between two starts."""
    running: I64
    """Attempts pending or held."""
    next_at: I64
    """Earliest next start."""


class Times(NamedTuple):
    """What each class is predicted to take, beside its p50 (`Shares.median`), and which of its tasks run. Written by
    `predict.settle`."""

    width: F64
    """What nine of ten do not exceed, in p50s."""
    straggle: F64
    """The same for 95 of 100: past it a task is a straggler."""
    most: F64
    """No bound lies above it, µs."""
    slope: F64
    """Exponent of the size of the input."""
    size: F64
    """ln of the size that the p50 holds for: the mean of what ended, before that of what is known to wait."""
    running: I64
    """Attempts pending or held."""
    started: I64
    """Sum of when they began."""
    moved: I8
    """Whether a task has ended since the class was settled."""


class Shares(NamedTuple):
    """What lanes, tenants and keys were given, and what a class is predicted to cost."""

    weight: F64
    """Per tenant: its weight."""
    virtual: F64
    """Per tenant: virtual time, share-microseconds per weight."""
    queued: I64
    """Per tenant: tasks queued or stalled."""
    leased: I64
    """Per tenant: tasks pending or held."""
    lane_pass: F64
    """Per lane: its stride, share-microseconds per weight."""
    lane_queued: I64
    lane_slots: I64
    """Per lane: slots leased."""
    median: F64
    """Per class: predicted p50 in microseconds."""
    late: F64
    """Per class: predicted p90 in microseconds."""
    share: F64
    """Per class: dominant share of the whole cluster, max over resources of demand / total."""
    total: I64
    """Per resource: what all placeable agents have."""
    mean: F64
    limits: Limits
    times: Times


class UnitCosts(NamedTuple):
    """One row a graph of which some task is known."""

    area: F64
    """Predicted share-microseconds of what has not finished."""
    since: I64
    """When its first task became ready."""


class Classes(NamedTuple):
    """One row a requirement class; capability needs lie in a pool, for few of many dimensions are asked for."""

    need_from: I64
    need_count: I64
    need_dimension: I64
    need_min: I64
    need_weight: I64
    demand: I64
    labels: U64
    kind: I64
    """Index of the task type."""
    form: I64
    """Classes that differ only in what they prefer have one form: the same agents can take them. 0 for a class that was never
    told."""
    match_row: I64
    """Row of `Match`, −1 when none is kept."""
    seen: I64
    """Tasks of it that were ready so far: the class mix."""


class Agents(NamedTuple):
    """One row an agent, by the index the feed gives it."""

    capability: I32
    """Declared level per asked-for dimension in basis points, −1 when not declared."""
    learned: I32
    """The same with what outcomes taught: for scores alone."""
    outcomes: F64
    """Per dimension: outcomes that count for it, faded, and below what they were worth on average, 0..1."""
    worth: F64
    total: I64
    leased: I64
    labels: U64
    kinds: U64
    """Bit set of the asked-for task types it takes."""
    placeable: I8
    epoch: I64
    load: I32
    """Running mean of reported cpu, memory and network load in basis points."""
    node: I64
    rank: I64
    """Its place in the order of agent ids: the last tie-break."""
    tasks: I64
    """First of the tasks that lease from it, linked through `Tasks.after`; −1 for none."""
    succeeded: I64
    failed: I64
    node_total: I64
    """Slots per node, for spreading."""
    node_leased: I64
    device_size: I64
    """Per resource what one of its devices holds, 0 for a resource that does not come in devices."""
    device_from: I64
    """Per resource the first of its devices in `device_leased`."""
    device_leased: I64
    """Per device what is leased of it; no columns while no agent has devices."""
    changed: I64
    """Grows whenever what is leased from the agent changes, or how many attempts ended there."""
    most: I64
    """Per resource the most that an agent has; not per agent."""
    measured: I64
    """Per resource the column of `load` that measures it, −1 for none; row 0 only is not per agent."""
    version: I64
    """One cell: grows when anything static about an agent changes."""


class Deltas(NamedTuple):
    """The deltas of one batch, one row each; what an operation does not have is 0 (−1 for no unit)."""

    op: I8
    ids: U64
    """u64[n, 2]: the halves of the task id in native byte order, as stored."""
    epoch: U32
    klass: I64
    agent: U32
    priority: I64
    tenant: U32
    unit: I64
    limit: I64
    gang: I64
    flags: I8
    deadline: I64
    path: I64
    first: I64
    second: I64
    ready: U64
    expected: I64
    success: I8
    run_us: U64
    size: F64
    """ln of the size of the input, 0 when it was not told; of what was freed written when it leaves, like `bound`."""
    bound: I64
    """Of freed attempts: what was predicted at their start (`Tasks.bound`; `expected` has the p50)."""
    since: I64
    """Of freed attempts: `Tasks.since`."""


class Match(NamedTuple):
    """Static match of a class with every agent, kept for the classes in use."""

    value: I16
    """Basis points, −1 where the agent can never take the class."""
    at: I64
    """`Agents.version` the row was computed at."""
    owner: I64
    peer: I64
    """Per form the row made last for a class of it, −1 for none: it says which agents can take any of them."""
    level: I32
    """`Agents.learned` once more, i32[pairs of dimensions, agents] as in pair_kernels.py: a row is read from end to end."""
    level_at: I64
    """`Agents.version` each pair was copied at."""
    pair: I64
    """Room to work in: the pairs that a class asks for, what they weigh, and the weighted sum of each agent. Agents come in
    whole blocks here and in `level`."""
    weight: I32
    weighted: I32
    fit: I16
    """The term fit by row and agent, kept only where agents have devices; see device_kernels.py."""
    fit_at: I64
    """`Agents.changed` the fit was computed at, −1 for never."""
    mix: I64
    """Classes that ask for devices: those that stand for the tasks to come."""
    mix_weight: I64
    """How many of all tasks are of them, in basis points."""
    mix_able: I8
    """u8[agents, mix]: whether the agent could ever take the class."""


class Scores(NamedTuple):
    """What agents are worth to the forms decided last; see score_kernels.py."""

    value: I32
    """i32[forms, agents]: basis points times SCALE without match and spread, −1 where none of the form fits now."""
    form: I64
    """The form of each row, −1 for none."""
    klass: I64
    """A class of that form whose static match is known."""
    spread: I32
    """Per agent: what the free slots of its node are worth now."""
    node: I32
    """Per agent: its node."""
    total: I32
    """Room to add up the scores of one class, −1 beyond the last agent; a whole number of blocks."""
    top: I32
    """The highest of each block of `total`."""
    standings: I64
    """i64[agents, TERMS + 1], see `kernels.stand`."""
    seen: I64
    """`Agents.changed` at which each agent was scored, −1 for one that is to be scored anew."""
    weights: I64
    """Those that the scores hold for."""
    rest: I64
    """The same without that of the match."""
    cell: I64
    """SCORED_VERSION to SCORED_USED."""


class Slice(NamedTuple):
    """What one decision answers, a row a task in the order served, and the room that it works in."""

    task: I64
    agent: I64
    terms: I16
    """i16[tasks, TERMS]"""
    other: I64
    """Whom each agent was chosen against; what was there stays where that is nobody."""
    other_terms: I16
    values: F64
    """Per group row, see `order_kernels.open_flows`; so are the next three."""
    places: I64
    heaps: I64
    flows: I64
    spread: I64
    """Per node: the score term."""
    extra: I64
    """Per resource: what a reserved agent has left besides."""
    members: I64
    """Of the gang that waits for room."""
    waits: I64
    """That gang, and how many of them are seated."""
