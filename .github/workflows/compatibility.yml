# Checks that the journals of every earlier SDK replay on this version. ci.yml tests the previous release's nodes.
# It also repeats the tests of the SDK and of replay on the newest Python.
name: compatibility
on:
  schedule:
    - cron: "43 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all-versions:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The earlier SDKs are copied from the git history.
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.15
            3.14
      - uses: actions/cache/restore@v5
        with:
          path: |
            ~/.cache/taskquorum
            ~/.cargo/registry
          key: ${{ runner.os }}-${{ hashFiles('Cargo.lock', 'tools/requirements/build.txt', 'tools/earlier_versions.py') }}
          restore-keys: ${{ runner.os }}-
      - run: make test-replay-earlier
      - if: ${{ !cancelled() }}
        run: make test-newest-python
