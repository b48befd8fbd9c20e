"""Runs generated task programs on the real SDK with a crash at every point, and checks each run against an oracle.

Each result feeds into the arguments of later calls, so a changed path or a swapped result shows up there. The crash points are
before and after each write, and before each effect. A program is skipped if its events can occur in more than 400 orders (1,600
with a cancellation). The programs set no option, and a warning excuses nothing.

Each run gets one of these verdicts:

* right: An uninterrupted run can have this result and these effects. Only a step that had not been recorded at a crash may have
  run twice. No sleep ended early, no other owner acquired a held lock, and the task was not suspended while a branch was working.
* `step_failed`: The task failed as an uninterrupted run can, and the step was not retried because a cleanup had run.
* refused: The replay failed the task before anything wrong had happened, because the program breaks one of the manual's rules.
* needlessly refused: The same happened with any other error. This is a fault, like the next three verdicts.
* wrong with a warning: The run is not right, but the task has a warning or was refused too late.
* silently wrong: The run is not right, and the task has no warning.
* hung: The task did not finish.

A mix selects the features that the programs use, and `--features` and `--without` adjust it:

* `basic`: Every call has a key, and there are no asyncio timers.
* `prototype`: There are also asyncio timers, and steps with a timestamp as an argument, which strict replay refuses by design.
* `prototype-matched`: The steps with a timestamp use `match=`, as the error message advises.
* `compatible`: Each feature that `b6dcb7e` supports is included with a probability of one in five.
* `full`: Features are chosen in the same way from all features.
* `real-time`: Only features that need no exact timing are used, for the runs on real nodes.

`test_memory_journal.py` compares the in-memory journal with a real node, except for quotas, locks and deadlines, which the
generator models separately.
"""
