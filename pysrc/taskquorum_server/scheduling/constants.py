"""Tuning constants of the placement policy. The same values apply to every workload.

Scores are integers in basis points (1/10,000), so that a replay produces exactly the same decisions.
"""

from typing import Final

SCALE: Final = 10_000
"""100%, in basis points."""
QUANTUM: Final = 50
"""The match, success and load terms of an agent's score are rounded down to a multiple of this value. Similar agents then tie on
these terms, and the agent that the task fits best is chosen.
"""

TERMS: Final = 6
MATCH: Final = 0
SUCCESS: Final = 1
LOAD: Final = 2
FIT: Final = 3
DATA: Final = 4
SPREAD: Final = 5
"""MATCH, SUCCESS, LOAD, FIT, DATA and SPREAD are the indexes of the terms that make up an agent's score, in the order in which
they are reported.
"""
WEIGHTS: Final = (4000, 2000, 1500, 1500, 500, 500)
"""Default weights of the score terms, which the cluster settings can override. They add up to SCALE."""
NEUTRAL: Final = 5000
"""Value of a score term that does not apply, such as data locality without artefacts or fit without divisible resources."""

LOAD_FORGIVEN: Final = 500
"""Reported load below this level does not reduce an agent's free capacity, because even an idle machine reports some load."""
LOAD_MAX: Final = 9000
"""A higher reported load counts as this much in a score, so that free slots still decide between overloaded agents."""
LOAD_ALPHA: Final = 3000
"""Weight of a new load report in the running mean."""

SLICE_TASKS: Final = 64
"""Number of tasks whose placement is optimised together (see slice_optimizer.py). Each scheduling round tries to place at least
this many tasks.
"""
DECISION_TASKS: Final = 1024
"""Maximum number of tasks placed in one scheduling round. A round only goes beyond SLICE_TASKS tasks while they do not compete
for capacity. Changes from the log are applied between rounds.
"""
DECISION_WORK: Final = 4_000_000
"""Work limit for one scheduling round (about 2 ms), where computing one agent's total score for one task counts as 1. The
remaining tasks wait for the next round.
"""
SCORING: Final = 64
"""Work counted against DECISION_WORK for each agent whose score is not cached and has to be computed from scratch."""
SCORED_FORMS: Final = 64
"""Number of rows in the score cache. Each row holds all agents' scores for tasks with the same hard requirements."""
PENDING_US: Final = 2_000_000
"""A task goes back to the queue if its proposed assignment has been neither committed nor rejected within this time. If the
assignment is committed later, the task's epoch prevents it from being assigned twice.
"""
IDLE_WAIT_MS: Final = 1000
BUSY_WAIT_MS: Final = 5
MATCH_ROWS: Final = 1024
"""Number of classes whose match with every agent is cached. The oldest row is evicted first."""

# Resources that are divided into devices (see device_kernels.py).
DEVICES_MAX: Final = 62
"""Maximum number of devices per agent. A resource that would exceed this limit is treated as undivided."""
GROWTH_SCALE: Final = 500.0
GROWTH_MAX: Final = 8000
FIT_QUANTUM: Final = 100
"""The fit score on agents with devices is rounded down to a multiple of this value. A placement that makes g thousandths of a
device unusable for other tasks has a fit of 1 / (1 + e^(g / GROWTH_SCALE)).
"""
LEFTOVER: Final = 300
"""Penalty on an agent's fit score for each resource that a placement leaves free, in basis points. The full penalty applies if
the free amount equals the capacity of the largest agent, and smaller amounts cost proportionally less.
"""
MIX_CLASSES: Final = 128
"""Number of most frequent classes that are used to estimate the future workload."""
MIX_RENEWED: Final = 4096
"""The list of the most common task classes is recomputed every MIX_RENEWED tasks. Before that many tasks have been seen, it is
recomputed whenever their number has doubled.
"""

# Prediction (see prediction.py).
MEMORY_SAMPLES: Final = 8.0
MEMORY_TURNS: Final = 0.5
"""The duration prediction for a task class is based on about the last MEMORY_SAMPLES + MEMORY_TURNS × n finished attempts, where
n attempts of the class run at the same time.
"""
USUAL_TURNS: Final = 4.0
"""The usual number n of concurrent attempts of a task class is averaged over about the last MEMORY_SAMPLES + USUAL_TURNS × n
finished attempts.
"""
SAMPLES_MIN: Final = 3
"""Minimum number of finished attempts before a prediction is used for planning."""
SPREAD_START: Final = 0.2
SPREAD_WEIGHT: Final = 1.5
"""The durations of a new task class are assumed to be log-normal with σ = SPREAD_START. That assumption counts as much as this
many measured durations.
"""
SPREAD_MIN: Final = 0.03
PRIOR_WEIGHT: Final = 0.05
"""A task class's initial duration estimate comes from its task type or from all tasks. It counts as much as this many measured
durations.
"""
FIT_ROUNDS: Final = 12
"""Number of expectation-maximisation iterations used to include still-running attempts in a duration estimate. They take about 1
µs.
"""
SLOPE_MAX: Final = 1.5
SLOPE_START: Final = 0.7
SLOPE_RIDGE: Final = 0.15
"""Until a task class has data of its own, its duration is assumed to grow as (input size)^SLOPE_START. This value is the ridge
regression penalty that pulls the fitted exponent towards SLOPE_START.
"""
SIZE_REACH: Final = 3.0
"""The input size can change a predicted duration by a factor of at most e^SIZE_REACH."""
QUANTILE: Final = 0.9
QUANTILE_START: Final = 1.25
QUANTILE_MIN: Final = 0.0
QUANTILE_MAX: Final = 3.0
QUANTILE_STEP: Final = 0.1
LATE: Final = 0.95
"""Quantile of the duration beyond which an attempt counts as a straggler."""
LATE_START: Final = 1.8
BEYOND: Final = 0.1
BEYOND_START: Final = 1.0
"""A predicted upper bound exceeds the longest observed duration by a factor of at most e^(BEYOND + BEYOND_START/√samples)."""
JUDGED_US: Final = 500_000
"""Attempts shorter than this are not used to calibrate the predicted p90 and p95 durations. Even if they take longer than
predicted, the difference is too small to affect scheduling.
"""

TRANSFER_SAMPLES: Final = 32.0
"""Number of attempts over which the transfer time is averaged. That is the time spent sending a task to its agent and the result
back.
"""
TRANSFER_US_MAX: Final = 1_000_000
"""Upper limit for one transfer time sample, so that an agent that was paused does not distort the mean."""

# Learning agents' capability levels from task outcomes (see feedback_kernels.py).
DECLARED_WEIGHT: Final = 8.0
"""When an agent's real capability level is estimated, the level that it declared counts as much as this many task outcomes."""
LEARNED_REACH: Final = 3000
"""Maximum distance between a learned and a declared capability level, in basis points."""
LEARNED_MEMORY: Final = 0.995
"""Decay factor that is applied to earlier outcomes whenever a new outcome arrives."""
LEARNED_EVERY_US: Final = 1_000_000
"""Minimum interval at which learned capability levels are applied to the scores."""
PAIRS: Final = 1 << 16
"""Size of the table of outcomes per (class, agent) pair. No more pairs are added once it is three quarters full."""

# Learning agents' speeds (see speeds.py).
PACE_SAMPLES: Final = 20.0
"""Number of tasks over which an agent's duration for a class is averaged."""
PACE_FLOOR_US: Final = 50_000
"""Added to every duration before agents are compared, because smaller differences are mostly transfer times."""
SCATTER_SAMPLES: Final = 100.0
"""Number of tasks over which the variance of a class's durations is averaged."""

# Queue order (see order_kernels.py).
LANE_WEIGHTS: Final = (8.0, 4.0, 2.0, 1.0)
"""Relative shares of the cluster that critical, interactive, batch and best-effort tasks get when they compete."""
CRITICAL_SLOTS: Final = 0.25
"""Fraction of all slots that critical tasks may occupy while another tenant waits in a lower service class. Critical tasks
beyond it preempt nothing.
"""
PRIORITY_FACTOR: Final = 2.0
"""Within a service class, each additional priority level divides a task's sort key by this factor. Lower keys are served first.
"""
AGEING_DURATIONS: Final = 40.0
"""Controls how fast a waiting task moves up the queue. After waiting this many mean task durations, its sort key is halved. After
three times as long, the key is a tenth. Lower keys are served first.
"""
JOB_GROUPS_MAX: Final = 512
JOB_BUCKETS: Final = 64
"""While JOB_GROUPS_MAX groups are queued, further jobs are hashed into JOB_BUCKETS jobs. That bounds the cost of a round."""
TURN_DURATIONS: Final = 4.0
"""A running task counts for its job during this many times its predicted duration, or as many seconds if that is longer."""
TURN_WORK: Final = 200_000
"""Number of groups that one round may examine to take turns between jobs. The rest of the round ignores jobs."""
MEAN_SAMPLES: Final = 4096
"""Number of finished attempts over which the mean duration is averaged."""
DURATION_US: Final = 1_000_000
"""Assumed duration of a task before any task has finished, in microseconds."""
ESTIMATE_STEPS: Final = 64
"""Expected durations are rounded to this many steps per doubling, which is a resolution of about 1%."""
OVERDUE: Final = 0.25
"""A task that has passed its predicted finish time is expected to continue for this fraction of its run time so far."""
RESERVE_AGENTS: Final = 256
"""Maximum number of agents that are examined when one is reserved for a task that does not fit anywhere yet."""
RESERVE_SEARCHES: Final = 32
"""Maximum number of waiting tasks and gangs of one partition for which a scheduling round tries to reserve agents."""
GANG_STEPS: Final = 20_000
"""Maximum number of (member, agent) pairs that the search for a gang's placement tries, beyond one pass over the agents."""

# Deadlines (see slack_kernels.py).
SLACK_LOOK_US: Final = 1_000_000
"""The deadlines of waiting tasks are checked at least this often, because the predictions change."""
SLACK_PAUSE_US: Final = 100_000
"""Minimum interval between two deadline checks."""
DUE_BINS: Final = 256
DUE_STEPS: Final = 8
"""Waiting work is summed by the milliseconds until its deadline, in DUE_BINS bins with DUE_STEPS bins per doubling."""
PROMOTED_MAX: Final = 256
"""Maximum number of tasks that one deadline check moves to a higher service class. The next check handles the rest."""
LATE_MAX: Final = 256
"""Maximum number of tasks that one deadline check reports to the log as likely to miss their deadline."""

# Preemption, rebalancing and cloning (see movement.py and pace_kernels.py).
MOVE_BEAT_US: Final = 500_000
"""Interval between searches for running attempts that should be moved."""
PACE_GAIN: Final = 0.5
"""Weight of the newest progress report in two moving averages: how fast the attempt is progressing, and how much its agent has
slowed down.
"""
USUAL_GAIN: Final = 0.2
"""Weight of the newest progress report in the moving average of how fast an attempt normally progresses."""
SLOWED: Final = 0.5
"""An agent counts as slowed down when its attempts progress at less than this fraction of their usual pace."""
SLOW_LEAST: Final = 0.01
IDLE_BEATS: Final = 2
"""Once an agent has had no tasks for this many consecutive checks, any load that it reports is assumed to come from other
processes on its machine.
"""
SLOW_KEPT_US: Final = 300_000_000
"""An idle agent that reports no load gives no sign of whether it is still slow, so its estimated slowdown fades with this time
constant.
"""
SLOWED_BEATS: Final = 3
"""Rebalancing starts when some agent has been slowed down at this many consecutive checks."""
MOVED_SHARE: Final = 0.05
"""Maximum fraction of the running attempts that may be moved within MOVED_WINDOW_US."""
MOVED_WINDOW_US: Final = 10_000_000
MOVE_PAUSE_US: Final = 60_000_000
"""Minimum interval between two moves of the same task. The state machine enforces it too (`machine::limits`)."""
MOVE_COST_US: Final = 1_000_000
"""Fixed cost of moving a task, apart from redone work: the time to deliver it to the next agent and start it there."""
MOVE_COST_TIMES: Final = 2.0
MOVE_GAIN_US: Final = 5_000_000
"""A task is only moved if the time saved exceeds both this value and MOVE_COST_TIMES times the cost of the move."""
PREEMPT_LANES: Final = 2
"""A task can only preempt tasks that are at least this many service classes below it."""
PREEMPT_DONE: Final = 0.1
"""An attempt that has run for less than this fraction of its predicted duration may always be preempted. Later, it may only be
preempted if its task allows that.
"""
PREEMPT_MAX: Final = 16
"""Maximum number of waiting tasks that one check makes room for by preempting running attempts."""
STRAGGLES_AFTER: Final = 1.645 / 1.282
"""Converts a predicted p90 duration into the p95, beyond which an attempt counts as a straggler. For log-normal durations, ln(p95
/ p50) is this multiple of ln(p90 / p50).
"""
STRAGGLES_ON: Final = 2.0
"""A second copy of an unusually slow attempt is only started if the attempt's predicted remaining time exceeds this multiple of
the median duration.
"""
CLONED_SHARE: Final = 0.05
"""Maximum fraction of all slots that may be used for second copies of unusually slow attempts. One copy is always allowed."""

# Prefetching (see prefetch.py).
AHEAD_US: Final = 100_000.0
"""An agent may prefetch a task if one of its attempts could finish within this time."""
AHEAD_CHANCE: Final = 0.005
"""An agent only prefetches a task if one of its attempts has at least this probability of finishing within AHEAD_US. Each
prefetch costs a log entry, which is wasted on a slot that will be busy for another 20 s or so.
"""
AHEAD_BETTER: Final = 2.0
"""A prefetched task moves to another agent if a slot there is this many times as likely to become free soon."""
AHEAD_BINS: Final = 80
"""Number of bins in the histogram of attempt durations. Each bin spans a factor of √2, which covers up to 12 days."""
AHEAD_SAMPLES: Final = 4096
"""When a duration histogram holds more than this many attempts, all of its counts are halved."""
AHEAD_PRIORITY: Final = 5
"""Tasks with at least this priority are not prefetched. They stay in the queue, where they can preempt other tasks."""

# Graphs (see task_graphs.py and rank_kernels.py).
PLAN_NODES: Final = 200
"""The tasks of a graph normally start in order of their longest remaining path. For graphs with at most this many tasks, the
planner searches for an order that finishes sooner.
"""
PLAN_WORK: Final = 70_000
"""Work limit for the search for a better task order in one graph, as the total number of tasks in all simulated schedules (4 to 8
ms).
"""
PLAN_SPREADS: Final = 16
"""The search for a better task order restarts with random noise added to the tasks' ranks. This is the number of noise levels,
which range from 1/64 to 1/4 of the rank.
"""
PLAN_PASSES: Final = 8
"""Maximum number of times that the planner tries to improve one task order by scheduling the graph backwards and then forwards
again.
"""
RANK_MOVED: Final = 0.2
"""The ranks of a graph's tasks (their longest remaining paths) are recomputed when the predicted duration of a task class changes
by this fraction.
"""
RANKED_AT_ONCE: Final = 64
"""Maximum number of graphs whose task ranks are recomputed after one batch of updates. The rest are handled after the next batch.
"""

# Matching (see slice_optimizer.py).
FLOW_WORK: Final = 4_000_000
"""Maximum number of arcs that the min-cost flow examines before it gives up (about 10 ms)."""
FLOW_CLASSES: Final = 256
"""With up to this many task classes in a batch, the min-cost flow considers every agent for every class. With more classes, it
only considers 2 × FLOW_ARCS agents per class.
"""
FLOW_ARCS: Final = 16
FLOW_ROUNDS: Final = 4
"""Maximum number of min-cost flow runs when only some agents are considered for each task class. The second run uses a better
choice of agents. Further runs only happen if tasks are still unplaced.
"""
GAP_AGENTS: Final = 4
"""When tasks of unequal size are placed together, each class considers this many of its best-scoring agents, in addition to the
agents that the greedy placement chose.
"""
GAP_PAIRS: Final = 4096
"""Maximum number of (task, agent) combinations for which the generalised assignment solver runs. A larger batch keeps its greedy
placement.
"""
GAP_SLICES: Final = 4
"""Number of search rounds that the generalised assignment solver spends on one batch of tasks. Each takes about GAP_SLICE_MS."""

# Generalised assignment (see generalized_assignment.py).
GAP_STEPS: Final = 200
"""Number of subgradient steps used to compute the Lagrangian lower bound on the cost of an assignment."""
GAP_STEP: Final = 2.0
"""Initial step length of the subgradient method, as a multiple of the gap between the current lower bound and the estimated
optimal cost.
"""
GAP_STALE: Final = 10
"""Number of steps without a better bound after which the step length is halved."""
GAP_TARGET: Final = 0.02
"""Fraction by which the optimal cost is assumed to exceed the lower bound."""
GAP_NEAR: Final = 5
"""Number of candidate agents to which the local search may move each task. The cheapest agents are used, counting the price of
their capacity.
"""
GAP_PRICE: Final = 4.0
"""The local search may overload an agent at a penalty. The penalty starts at this multiple of the price of the agent's capacity
(its Lagrange multiplier).
"""
GAP_PRICE_LEAST: Final = 0.05
"""Constant added to the initial penalty for overloading an agent, so that overload is never free. It is a fraction of the mean
task cost divided by the mean task size.
"""
GAP_CHEAPER: Final = 0.95
"""The penalty for overloading an agent is multiplied by this factor when the search reaches a local optimum with no overloaded
agent.
"""
GAP_DEARER: Final = 1.2
"""The penalty for overloading an agent is multiplied by this factor when the search reaches a local optimum that overloads an
agent.
"""
GAP_KICK: Final = 150
"""A random perturbation ("kick") of a solution with n tasks moves at most 2 + n / GAP_KICK of them."""
GAP_SLICE_WORK: Final = 50_000
"""Number of candidate moves that one round of the local search evaluates. Each candidate moves up to two tasks."""
GAP_SLICE_MS: Final = 0.6
"""Approximate duration of one search round. It is used only to convert a time limit to a number of rounds."""
