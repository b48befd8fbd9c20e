"""The PostgreSQL mirror: three tables, kept current from the committed log (docs/mirror.md).

`source` follows the cluster, `writer` commits batches together with the place they reach, `loop` brings the two together and
starts again after every failure. Only `taskquorum mirror` imports this package: it needs the extra `postgres`.
"""
