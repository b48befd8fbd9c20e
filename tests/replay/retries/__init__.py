"""Generates agent loops that an operator retries or forks from a step, and checks that no kept payment is made again.

A "model" chooses the payments of each round. After a retry or fork it makes them in another order, round, child or tool call.
The loops set no option. They save checkpoints, with and without `forget_steps`. The model never repeats a
payment that its conversation shows, and `verify` and the person who is asked tell the truth.
A run is wrong in these cases:

* A payment that a response or a preview has listed as kept is made again, with the same name, `key=` and inputs.
* A graph repeats a payment of an earlier graph that has failed.
* The task completes, although a payment of its conversation was never made.
* The task fails for a reason that the program does not contain, or does not finish.

`in_memory.py` adds crashes, and treats a fork as a retry. `on_node.py` uses the forks, previews, children and graphs of a node.
"""
