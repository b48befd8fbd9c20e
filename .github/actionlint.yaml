paths:
  .github/workflows/bench.yml:
    ignore:
      - 'unexpected key "queue" for "concurrency" section' # GitHub accepts this key, but actionlint 1.7.12 predates it.
