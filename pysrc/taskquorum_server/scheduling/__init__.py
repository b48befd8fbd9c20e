"""Decides, on the leader, which ready task is assigned to which agent.

The scheduler, which the code calls the *policy*, only proposes assignments. The state machine validates each one, and
individually rejects those that were based on outdated state. This package needs numpy (except for `constants` and
`kernels.prebuilt`), so agents and clients never import it.

`view` holds the queue and the agents as arrays, which `columns` defines and the numeric functions in `kernels` work on. `policy`
turns a view into decisions, `prediction` learns task durations, and `runner` drives them from the node's feed of changes.

The kernels are interpreted until `kernel_loading` replaces them with machine code. A wheel built by `make wheel` includes that
code for x86-64 with AVX2. Elsewhere, the first start compiles it in the background, which takes minutes.
"""
