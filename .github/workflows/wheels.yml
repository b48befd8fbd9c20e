# Builds and tests the packages on each platform. It is separate from ci.yml, so that a platform's failure shows by itself.
name: wheels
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
  group: wheels-${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  wheels:
    name: ${{ matrix.platform.name }}, Python ${{ matrix.python }}
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14"]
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
      # A wheel that has failed its test is kept for debugging. The failed job still blocks a release.
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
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
