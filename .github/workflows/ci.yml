name: ci
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "11 3 * * 1"
  workflow_call: # A release needs this workflow to pass.

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    # A run without a cache also compiles RocksDB, the kernels and the previous version, and only a finished run saves the cache.
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The compatibility tests, which .ci/run calls, use earlier commits.
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3 # .ci/run installs programs from conda-forge with it.
      # The cache mainly saves the time to compile RocksDB. The Makefile uses the same directory on every machine.
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/taskquorum
            ~/.cargo/registry
          key: ${{ runner.os }}-${{ hashFiles('Cargo.lock', 'tools/requirements/build.txt', 'tools/earlier_versions.py') }}
          restore-keys: ${{ runner.os }}-
      # Some tests run in a network namespace that has only loopback. By default, Ubuntu allows only root to configure one.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run ${{ (github.event_name == 'schedule' || github.ref_type == 'tag') && '--full' || '' }}
        env:
          SUDO: sudo # Only the installation of packages and the fault suites run as root.
      - if: ${{ !cancelled() && github.event_name == 'schedule' }}
        run: make -o build test-mixed
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: test-times
          path: build/ci
