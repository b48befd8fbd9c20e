"""The PostgreSQL mirror: four tables, kept current from the committed log (docs/mirror.md).

`source` follows the cluster, `writer` commits batches together with the place they reach, `steps` has the statements for steps,
`loop` brings them together and starts again after every failure.
Only `taskquorum mirror` imports this package: it needs the extra `postgres`.
"""
