"""Every number the placement policy is tuned by, in one file, the same for every workload.

Scores are integers in basis points (1/10,000), so that a replay agrees to the last bit.
"""

from typing import Final

SCALE: Final = 10_000
"""One whole, in basis points."""
QUANTUM: Final = 50
"""Match, success and load are rounded down to multiples of this: near-equal agents tie, and ties go to the best fit."""

TERMS: Final = 6
MATCH: Final = 0
SUCCESS: Final = 1
LOAD: Final = 2
FIT: Final = 3
DATA: Final = 4
SPREAD: Final = 5
"""The score terms, in the order in which they are proposed with a decision."""
WEIGHTS: Final = (4000, 2000, 1500, 1500, 500, 500)
"""What each term weighs unless the cluster's settings say otherwise; together one SCALE."""
NEUTRAL: Final = 5000
"""What a term is worth where it has no meaning (data locality without artefacts, fit without divisible resources)."""

LOAD_FORGIVEN: Final = 500
"""Reported load below this costs no capacity: an idle machine is never quite idle."""
LOAD_ALPHA: Final = 3000
"""Weight of a new load report in the running mean."""

SLICE_TASKS: Final = 64
"""Tasks that change places together (see slice_optimizer.py), and the least that one decision looks for."""
DECISION_TASKS: Final = 1024
"""Most of one decision: it goes on from slice to slice as long as nobody stands in another's way. The view is brought up to
date in between."""
DECISION_WORK: Final = 4_000_000
"""Scores added up in one decision, about 2 ms: what is left waits for the next."""
SCORING: Final = 64
"""What it costs to find out what an agent is worth to a form, in scores that are added up."""
SCORED_FORMS: Final = 64
"""Forms (see `Classes.form`) whose scores with every agent are kept from decision to decision."""
PENDING_US: Final = 2_000_000
"""A proposed decision that was neither confirmed nor refused by then is taken back into the queue; the task's epoch makes a
late one harmless."""
IDLE_WAIT_MS: Final = 1000
BUSY_WAIT_MS: Final = 5
MATCH_ROWS: Final = 1024
"""Classes whose static match against every agent is kept; the oldest row makes room."""

# Resources in devices (see device_kernels.py).
DEVICES_MAX: Final = 62
"""Devices of one agent; a resource that would go beyond counts as undivided."""
GROWTH_SCALE: Final = 500.0
GROWTH_MAX: Final = 8000
FIT_QUANTUM: Final = 100
"""The fit of a growth g of unusable capacity, in thousandths of a device, is 1 / (1 + e^(g / GROWTH_SCALE)) in steps of this."""
LEFTOVER: Final = 300
"""What the share of a resource that stays free costs of the fit, against the largest agent."""
MIX_CLASSES: Final = 128
"""The most frequent classes stand for the tasks to come."""
MIX_RENEWED: Final = 4096
"""Tasks after which the class mix is counted anew; early on whenever their number has doubled."""

# Prediction (see prediction.py).
MEMORY_SAMPLES: Final = 8.0
MEMORY_TURNS: Final = 0.5
"""How many ended attempts of a class count: so many, and so many for each that runs beside them."""
USUAL_TURNS: Final = 4.0
"""The same for how many usually run."""
SAMPLES_MIN: Final = 3
"""Finished attempts below which nobody plans by a prediction."""
SPREAD_START: Final = 0.2
SPREAD_WEIGHT: Final = 1.5
"""σ of a new class, and how many samples that is worth."""
SPREAD_MIN: Final = 0.03
PRIOR_WEIGHT: Final = 0.05
"""How many samples of its own the level above is worth."""
FIT_ROUNDS: Final = 12
"""Rounds of EM for classes with running tasks; about 1 µs."""
SLOPE_MAX: Final = 1.5
SLOPE_START: Final = 0.7
SLOPE_RIDGE: Final = 0.15
"""Larger inputs take longer by this exponent until a class has shown otherwise, and what sum of squares of ln size that is
worth."""
SIZE_REACH: Final = 3.0
"""Largest effect of a size, as a logarithm."""
QUANTILE: Final = 0.9
QUANTILE_START: Final = 1.25
QUANTILE_MIN: Final = 0.0
QUANTILE_MAX: Final = 3.0
QUANTILE_STEP: Final = 0.1
LATE: Final = 0.95
"""Share of attempts that end before they count as stragglers."""
LATE_START: Final = 1.8
BEYOND: Final = 0.1
BEYOND_START: Final = 1.0
"""A bound lies at most e^(BEYOND + BEYOND_START/√samples) above the longest that was seen."""
JUDGED_US: Final = 500_000
"""Attempts shorter than this move no bound: their overrun changes no decision."""

TRANSFER_SAMPLES: Final = 32.0
"""Attempts over which the mean time of a transfer runs."""
TRANSFER_US_MAX: Final = 1_000_000
"""No transfer counts as longer: an agent that was stopped for a while says nothing of the next one."""

# What outcomes teach of agents (see feedback_kernels.py).
DECLARED_WEIGHT: Final = 8.0
"""How many outcomes a declared level is worth."""
LEARNED_REACH: Final = 3000
"""Farthest a learned level lies from the declared one, in basis points."""
LEARNED_MEMORY: Final = 0.995
"""What an outcome weighs after the next one came."""
LEARNED_EVERY_US: Final = 1_000_000
"""Least time between two moments at which scores follow what was learned."""
PAIRS: Final = 1 << 16
"""(class, agent) pairs whose outcomes are kept apart; beyond three quarters of them new ones are not."""
PACE_SAMPLES: Final = 20.0
"""Outcomes over which an agent's pace with a class runs."""
PACE_WEIGHT: Final = 4.0
"""How many outcomes the pace of all others is worth."""

# Order (see order_kernels.py).
LANE_WEIGHTS: Final = (8.0, 4.0, 2.0, 1.0)
"""Stride weights of critical, interactive, batch and best-effort work."""
CRITICAL_SLOTS: Final = 0.25
"""Share of all slots that critical work may hold while another lane waits."""
PRIORITY_FACTOR: Final = 2.0
"""A step of priority inside a lane counts like an area smaller by this factor."""
AGEING_DURATIONS: Final = 40.0
"""τ of the ageing, in mean durations: a task that waited τ counts like half its area, after 3 τ like a tenth."""
MEAN_SAMPLES: Final = 4096
"""Finished attempts over which the mean duration runs."""
DURATION_US: Final = 1_000_000
"""What a task is taken to last, in microseconds, before anything is known."""
ESTIMATE_STEPS: Final = 64
"""Steps an octave in which expected durations are told apart: about 1 %."""
OVERDUE: Final = 0.25
"""A task that ran past its predicted end is predicted to go on for this share of the time it has run."""
RESERVE_AGENTS: Final = 256
"""Agents looked at for a reservation."""

# Deadlines (see slack_kernels.py).
SLACK_LOOK_US: Final = 1_000_000
"""Deadlines of what waits are looked at this often: their predictions move."""
SLACK_PAUSE_US: Final = 100_000
"""And never more often than this."""
PROMOTED_MAX: Final = 256
"""Tasks moved up in one look; the others follow with the next."""
LATE_MAX: Final = 256
"""Tasks of which the log is told in one look that they will miss their deadlines."""

# Movement (see movement.py and pace_kernels.py).
MOVE_BEAT_US: Final = 500_000
"""How often it is looked for attempts to take back."""
PACE_GAIN: Final = 0.5
"""Weight of a new report in an attempt's pace, and in what it says of its agent."""
USUAL_GAIN: Final = 0.2
"""The same in its usual pace."""
SLOWED: Final = 0.5
"""An agent whose attempts proceed at less than this share of their usual pace is slowed."""
SLOW_LEAST: Final = 0.01
IDLE_BEATS: Final = 2
"""Looks at which an agent must hold nothing before its load is taken for others'."""
SLOW_KEPT_US: Final = 300_000_000
"""Time constant in which an idle agent that reports no load is no longer taken for slow."""
SPEED_SAMPLES: Final = 8
"""Attempts that must have ended on an agent before its speed is believed by half."""
IMBALANCE: Final = 0.25
"""Between the most used agent and the mean, as shares of what they have, before anything is rebalanced."""
IMBALANCE_BEATS: Final = 3
MOVED_SHARE: Final = 0.05
"""Of the running attempts, at most this share is moved within MOVED_WINDOW_US."""
MOVED_WINDOW_US: Final = 10_000_000
MOVE_PAUSE_US: Final = 60_000_000
"""A task is taken back at most once in this time; `machine::limits` holds it too."""
MOVE_COST_US: Final = 1_000_000
"""What a move takes besides the work that is repeated: the way to the next agent, and its start there."""
MOVE_COST_TIMES: Final = 2.0
MOVE_GAIN_US: Final = 5_000_000
"""A task moves only if it ends sooner by more than this, and by more than MOVE_COST_TIMES what the move costs."""
PREEMPT_LANES: Final = 2
"""Service classes between a task and one that gives way to it."""
PREEMPT_DONE: Final = 0.1
"""Share of its predicted duration up to which any attempt may be preempted; later only those that allow it."""
PREEMPT_MAX: Final = 16
"""Waiting tasks for which places are made in one look."""
STRAGGLES_AFTER: Final = 1.645 / 1.282
"""A task straggles when it runs longer than 19 of 20 do: in logarithms, this many times as far from the p50 as the p90 lies."""
STRAGGLES_ON: Final = 2.0
"""And when it is predicted to go on for more than this many p50s."""
CLONED_SHARE: Final = 0.05
"""Of all slots, at most this share runs clones at a time, but one always may."""

# Tasks fetched ahead (see prefetch.py).
AHEAD_US: Final = 100_000.0
"""An attempt that may end within this time is about to end,"""
AHEAD_CHANCE: Final = 0.005
"""if the chance of that is at least this: a place that is 20 s from coming free is not worth an entry in the log."""
AHEAD_BETTER: Final = 2.0
"""What an agent has at hand goes to one where an end is this many times as likely."""
AHEAD_BINS: Final = 80
"""Durations of attempts that ended are kept in so many bins of half an octave, up to 12 days."""
AHEAD_SAMPLES: Final = 4096
"""Attempts over which they run: beyond it each counts half."""
AHEAD_PRIORITY: Final = 5
"""Tasks from this priority on can have a place made for them, and wait in the queue for it."""

# Graphs (see task_graphs.py and rank_kernels.py).
PLAN_NODES: Final = 200
"""Graphs up to this size get a better order than their ranks."""
PLAN_WORK: Final = 70_000
"""Nodes scheduled in search of it: 4 to 8 ms."""
PLAN_SPREADS: Final = 16
"""Sizes of noise put on the ranks, from a 64th to a quarter."""
PLAN_PASSES: Final = 8
"""Forward and backward passes from one beginning."""
RANK_MOVED: Final = 0.2
"""Ranks are computed anew when a class is predicted to take longer or shorter by this share."""
RANKED_AT_ONCE: Final = 64
"""Graphs ranked anew with one batch; the others follow with the next."""

# Matching (see slice_optimizer.py).
MATCH_MS: Final = 20.0
"""What a slice may take at most; the greedy answer stands after it."""
FLOW_WORK: Final = 4_000_000
"""Arcs looked at by a flow before it gives up: about 10 ms."""
FLOW_CLASSES: Final = 256
"""Up to so many classes a flow looks at all agents; beyond, at twice FLOW_ARCS of them."""
FLOW_ARCS: Final = 16
FLOW_ROUNDS: Final = 4
"""At most so many flows for such a batch: the second takes other arcs, later ones only follow when tasks were left out."""
GAP_AGENTS: Final = 4
"""Agents that score best, looked at for each class of unequal sizes beside those of the greedy answer."""
GAP_PAIRS: Final = 4096
"""(task, agent) pairs of such a slice; more are left to the greedy answer."""
GAP_SLICES: Final = 4
"""Slices of the search for it, see GAP_SLICE_MS."""

# Generalised assignment (see generalized_assignment.py).
GAP_STEPS: Final = 200
"""Subgradient steps."""
GAP_STEP: Final = 2.0
"""First step length, in units of the distance to the target."""
GAP_STALE: Final = 10
"""Steps without a better bound before the step length is halved."""
GAP_TARGET: Final = 0.02
"""How far above the bound the answer is taken to lie."""
GAP_NEAR: Final = 5
"""Agents of least reduced cost that a task is moved to."""
GAP_PRICE: Final = 4.0
"""First price of overload, in multipliers."""
GAP_PRICE_LEAST: Final = 0.05
"""What is added to it, in mean costs per mean size."""
GAP_CHEAPER: Final = 0.95
"""See GAP_DEARER."""
GAP_DEARER: Final = 1.2
"""How the price of overload follows a feasible and an infeasible local optimum."""
GAP_KICK: Final = 150
"""A kick moves at most 2 + n / this many tasks."""
GAP_SLICE_WORK: Final = 50_000
"""A slice of the search, in pairs of moves."""
GAP_SLICE_MS: Final = 0.6
"""About how long a slice takes: none is begun later than this before the end."""
GAP_SLICES_MAX: Final = 200_000
"""Slices of one search: about a minute."""
