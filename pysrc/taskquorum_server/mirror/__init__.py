"""Mirrors the cluster's committed state into PostgreSQL tables (see docs/operations/mirror.md).

`source` reads from the cluster, `writer` commits each batch together with its position, and `steps` has the statements for task
steps. `loop` connects them and restarts after failures. These modules need the `postgres` extra, so only
`taskquorum mirror` imports them. `storable` needs no extra.
"""
