"""Decides which effects need a decision by `verify` or a person, because they may already have happened.

`doubts.py` is the entry point. One of its cases is a call without a record that may repeat an earlier call:

* `outline.py` describes a call by its key, its inputs and its line.
* `comparison.py` finds the earlier call that has one of those in common with a new call.
* `kept.py` and `hidden.py` choose the earlier calls: those that a retry or fork has kept, and those that a checkpoint hides.
* `identical.py` holds the kept effects for calls in later rounds and in new children, which must share both key and inputs.
* `forgotten.py` stores their outlines in the task's notes, when `forget_steps` deletes their records.
"""
