"""Reads the journals of earlier releases, so that their unfinished tasks resume.

* `rows` converts the journal rows from before machine version 7 when they are loaded, and `order` decides when they are due.
* `answers` supplies the answers to questions, which those releases stored outside the journal.
* `matching` matches calls with the records of releases that identified them in other ways.
* `comprehensions` names the places of effects as Python 3.11 did.

Smaller exceptions stand beside the rules that they change. Each depends on one of these four switches:

* `Entry.is_legacy` is true for a row from before machine version 7.
* `Matcher.has_old_branches` is true if the journal names the branches of a function as an earlier release did.
* `Replay.has_old_model_calls` is true if the task began under a release that recorded fewer model calls.
* `AttemptState.old_answers` holds the answers that are stored outside the journal.
"""
