name: ci
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "11 3 * * 1"
  workflow_call: # release.yml publishes the wheels that this workflow has tested.

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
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
          python-version: "3.11"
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
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: test-times
          path: build/ci

  wheels:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
        platform:
          - { name: linux-x86_64, os: ubuntu-24.04 }
          - { name: linux-aarch64, os: ubuntu-24.04-arm }
          - { name: macos-arm64, os: macos-15 }
    runs-on: ${{ matrix.platform.os }}
    timeout-minutes: 60
    env:
      MACOSX_DEPLOYMENT_TARGET: "12.0"
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/taskquorum
            ~/.cargo/registry
          key: wheel-${{ matrix.platform.name }}-${{ matrix.python }}-${{ hashFiles('Cargo.lock', 'tools/build_backend/rocksdb.py') }}
      - if: runner.os == 'Linux'
        uses: mamba-org/setup-micromamba@v3
      - run: python tools/readme_links.py "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" "$GITHUB_SHA"
      - if: runner.os == 'Linux'
        run: tools/manylinux.sh make release PYTHON=python${{ matrix.python }}
      - if: runner.os == 'macOS'
        run: make release PYTHON=python${{ matrix.python }}
      - run: .venv/bin/python -m tests.packaging.release dist/release
      - uses: actions/upload-artifact@v7
        with:
          name: wheels-${{ matrix.platform.name }}-${{ matrix.python }}
          path: dist/release/*.whl

  client-on-windows:
    runs-on: windows-2025
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: pip install ./client
      - run: taskquorum agent --help
      - run: python -c "from taskquorum import *; fence = Fence('fence'); fence.check(2); assert fence.highest == 2"
