# Tests the adapters with the newest releases of the frameworks, also beyond the bounds in pyproject.toml, and with a real model.
name: frameworks
on:
  schedule:
    - cron: "17 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  newest:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/cache/restore@v5
        with:
          path: |
            ~/.cache/taskquorum
            ~/.cargo/registry
          key: ${{ runner.os }}-${{ hashFiles('Cargo.lock', 'tools/requirements/build.txt', 'tools/earlier_versions.py') }}
          restore-keys: ${{ runner.os }}-
      # Without a network namespace of their own, the tests would be skipped.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 && unshare --net --map-root-user ip link set lo up
      - run: make dev
      - run: >
          .venv/bin/python -m pip install --upgrade openai anthropic openai-agents pydantic-ai-slim langchain langchain-core
          langchain-openai langgraph litellm google-genai genai-prices
      - run: .venv/bin/python -m tests.integrations -m "not (long or external)" --numprocesses 3 --dist loadfile

  real-model:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/cache/restore@v5
        with:
          path: |
            ~/.cache/taskquorum
            ~/.cargo/registry
          key: ${{ runner.os }}-${{ hashFiles('Cargo.lock', 'tools/requirements/build.txt', 'tools/earlier_versions.py') }}
          restore-keys: ${{ runner.os }}-
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 && unshare --net --map-root-user ip link set lo up
      - run: make test-real-model
