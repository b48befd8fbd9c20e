"""The scheduling benchmarks, which run the production policy on public data sets and generated workloads.

Run one with `python -m bench.scheduling SET --data DIR --json OUT`. All workloads run in simulated time.
"""

from taskquorum_server.scheduling.kernels.jit import use_machine_code

use_machine_code()
