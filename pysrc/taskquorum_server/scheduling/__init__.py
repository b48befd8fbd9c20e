"""Placement on the leader: which ready task goes to which agent.

The policy only proposes; the log decides, and an assignment made on an old view is refused there one item at a time. Agents and
clients import nothing of this package: it needs numpy. `constants` and `kernels.prebuilt` do not.

`view` holds the queue and the agents as arrays, `kernels` work on them, `policy` turns a view into decisions, `prediction` learns
durations, `runner` drives all of it from the feed of a node.

The kernels are interpreted until `kernel_loading` replaces them by machine code. A wheel of `make wheel` contains that for
x86-64 with AVX2 and one version of numba; elsewhere the first start compiles it in the background, which takes minutes.
"""
