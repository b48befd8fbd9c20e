name: bench
on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: write
  pages: write
  id-token: write

# Runs wait for each other, because each adds a commit to the same branch. Without `queue: max`, GitHub would keep only the newest
# waiting run; with it, up to 100 wait.
concurrency:
  group: bench
  cancel-in-progress: false
  queue: max

jobs:
  history:
    runs-on: ubuntu-24.04
    timeout-minutes: 135
    environment:
      name: github-pages
      url: ${{ steps.page.outputs.page_url }}
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/taskquorum
            ~/.cargo/registry
          key: ${{ runner.os }}-${{ hashFiles('Cargo.lock', 'tools/requirements/build.txt') }}
          restore-keys: ${{ runner.os }}-
      - run: make bench
        timeout-minutes: 60
      # A step that fails or hangs must not hide the charts of the others. It still fails the job.
      - if: ${{ !cancelled() }}
        run: make targets
        timeout-minutes: 15
      - if: ${{ !cancelled() }}
        run: make loadtest
        timeout-minutes: 10
      # The sets that generate their loads; the others need the public data sets beside the checkout.
      - if: ${{ !cancelled() }}
        run: make bench-scheduling SETS=match,bind,fair,balance SEEDS=1,2
        timeout-minutes: 40
      # One file a commit on a branch of its own: the sources stay free of figures.
      - name: Take this commit into the history
        id: history
        if: ${{ !cancelled() }}
        run: |
          if git fetch --depth 1 origin history; then git worktree add site -B history origin/history
          else git worktree add --orphan -b history site; fi
          .venv/bin/python -m bench.trend site
          git -C site add .
          git -C site -c user.name=bench -c user.email=bench@users.noreply.github.com commit -m "Measure $GITHUB_SHA"
          git -C site push origin history
      - if: ${{ !cancelled() && steps.history.outcome == 'success' }}
        uses: actions/configure-pages@v6
      - if: ${{ !cancelled() && steps.history.outcome == 'success' }}
        uses: actions/upload-pages-artifact@v5
        with:
          path: site
      - id: page
        if: ${{ !cancelled() && steps.history.outcome == 'success' }}
        uses: actions/deploy-pages@v5
