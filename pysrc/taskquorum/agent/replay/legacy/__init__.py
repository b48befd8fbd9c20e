"""Holds the larger parts of the compatibility with journals and clusters of earlier releases.

* `rows` converts the journal rows from before machine version 7 when they are loaded, and `order` decides when they are due.
* `answers` supplies the answers to questions, which those releases stored outside the journal.
* `servers` writes records in the format of such a cluster.
* `matching` matches calls with the records of releases that identified them in other ways.

Smaller exceptions stand beside the rules that they change, in the engine, in `steps` and in the integrations. Search for
`is_legacy`, `stores_notes`, `has_old_` and `old_answer` to find them.
"""
