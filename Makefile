# Every command that a contributor or CI runs. Run `make` without a target for a list.
#
# Building and testing need no root and do not modify the sources. Slow build results are cached outside the checkout.
# All targets give cargo the same environment (`make env` prints it), because any difference makes cargo rebuild the RocksDB
# bindings and every crate that uses them.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

PYTHON_VERSION := $(shell cat .python-version)
PYTHON ?= $(firstword $(wildcard .venv/bin/python) $(shell command -v python$(PYTHON_VERSION)) python3)
CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/taskquorum
BIN := .venv/bin
BACKEND := PATH="$$PWD/$(BIN):$$PATH" $(BIN)/python -m tools.build_backend
# Runs a command in a cached copy of the sources, so that a fresh clone compiles only the crates that differ from the last run.
IN_COPY := MAKEFLAGS= $(PYTHON) -m tools.build_backend in-copy
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check
# Packages are installed without bytecode, so Python must be allowed to cache the modules that it compiles on import.
unexport PYTHONDONTWRITEBYTECODE
# With an empty cache, mypy spends minutes on the frameworks' sources, so a fresh clone uses the cache of the last one.
WITH_MYPY_CACHE := env MYPY_CACHE_DIR=$(CACHE)/mypy

CARGO_ENVIRONMENT := $(shell $(PYTHON) -m tools.build_backend env 2>/dev/null)
$(foreach variable,$(CARGO_ENVIRONMENT),$(eval export $(variable)))

# Prefix for a command that needs the programs that `make javascript` installs.
WITH_NODE := env PATH="$(CURDIR)/typescript/node_modules/.bin:$$PATH"
NPM_PACKAGES := $(addsuffix /node_modules/.package-lock.json,typescript examples/chat)

CORES := $(shell getconf _NPROCESSORS_ONLN)
# Prefix for a command that runs only on Linux. lossyfs needs Linux's FUSE.
ON_LINUX := test "$$(uname)" != Linux ||
# The tests that mount lossyfs need access to /dev/fuse, and either root or fusermount. In CI, a missing program fails them.
CAN_MOUNT = test -r /dev/fuse -a -w /dev/fuse && { test "$$(id -u)" = 0 -o -n "$${TASKQUORUM_TESTS_NEED_TOOLS:-}" \
	|| command -v fusermount3 || command -v fusermount; } >/dev/null
NEXTEST_PROFILE := $(if $(CI),ci,default)
# SHORT=1 leaves out slow repeats, as CI does for a commit. See docs/internals/testing.md.
SLOW_REPEATS = $(foreach test,$(shell grep '^tests/' tests/slow_repeats.txt),'--deselect=$(test)')
ifdef SHORT
export FLEETS ?= 10
endif
# $(call pytest-options,NAME) lists the slowest tests. In CI, it also records the time of every test in build/ci/NAME.xml.
pytest-options = -q --durations 10 $(if $(CI),--junitxml build/ci/$(1).xml) $(if $(SHORT),$(SLOW_REPEATS))
# Most tests wait for other processes at times, so two workers for each core keep the machine busy. Each file stays on one
# worker, because its tests share a cluster.
WORKERS := --numprocesses $(shell echo $$(( $(CORES) > 4 ? 8 : 2 * $(CORES) ))) --dist loadfile

##: help	List the targets
EVERYDAY := run dev quick test targets precheck fix lint reference docs clean
PRINT_TARGET = { printf "make %-24s %s\n", $$1, $$2 }
.PHONY: help
help:
	@echo 'Everyday targets:'
	@for name in $(EVERYDAY); do sed -n 's/^##: //p' Makefile | awk -F'\t' -v name=$$name '$$1 == name $(PRINT_TARGET)'; done
	@printf '\nOther targets:\n'
	@sed -n 's/^##: //p' Makefile | awk -F'\t' '!index(" $(EVERYDAY) ", " " $$1 " ") $(PRINT_TARGET)'

# ---- building ----------------------------------------------------------------------------------------------------

.PHONY: tools
tools:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14))' \
		|| { echo "make: '$(PYTHON)' is not CPython 3.14 or newer. Delete any old .venv, or set PYTHON=/path/to/python"; exit 1; }
	@$(PYTHON) -m tools.build_backend check

##: env	Print the environment that cargo needs: run eval "$(make env)" before you call cargo yourself
.PHONY: env
env:
	@printf 'export %s\n' $(CARGO_ENVIRONMENT)

.venv/.runtime: tools/requirements/runtime.txt tools/requirements/build.txt | tools
	@echo "make: installing the locked Python packages into .venv"
	@test -x $(BIN)/python || $(PYO3_PYTHON) -m venv .venv
	@$(INSTALL) --no-compile -r tools/requirements/runtime.txt -r tools/requirements/build.txt
	@touch $@

.venv/.installed: tools/requirements/dev.txt .venv/.runtime
	@echo "make: installing the development tools into .venv"
	@$(INSTALL) --no-compile -r tools/requirements/dev.txt
	@touch $@

##: packages	Install the locked Python packages into .venv with uv, which is much faster than pip (needs micromamba)
.PHONY: packages
packages: | tools
	@test -x $(CACHE)/uv/bin/uv || micromamba create --yes --quiet --prefix $(CACHE)/uv --channel conda-forge uv
	@test -x $(BIN)/python || $(PYO3_PYTHON) -m venv .venv
	@$(CACHE)/uv/bin/uv pip install --quiet --python $(BIN)/python $(patsubst %,-r tools/requirements/%.txt,runtime build dev)
	@touch .venv/.runtime .venv/.installed

.venv/.peers: tools/requirements/peers.txt .venv/.installed
	@echo "make: installing the clients of the queues that bench-sdk compares with into .venv"
	@$(INSTALL) --no-compile -r tools/requirements/peers.txt
	@touch $@

.PHONY: prepare
prepare: .venv/.runtime
	@$(BACKEND) prepare

##: kernels	Compile the scheduler's kernels beside their sources, for use with PYTHONPATH=pysrc
.PHONY: kernels
kernels: .venv/.installed
	@$(BACKEND) kernels

##: wheel	Build dist/taskquorum-*.whl, which contains the server, the SDK and the compiled kernels
.PHONY: wheel
wheel: .venv/.runtime
	@rm -f dist/*.whl
	@$(BACKEND) wheel dist --kernels

##: client	Build dist/release/taskquorum_client-*.whl, the SDK alone, for every platform
.PHONY: client
client:
	@rm -f dist/release/taskquorum_client-*.whl
	@$(PYTHON) -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir dist/release ./client

##: release	Build the client wheel and a server wheel that depends on it (on Linux, needs a manylinux_2_28 compiler)
.PHONY: release
release: .venv/.runtime client
	@$(BACKEND) wheel dist/release --kernels --whole-program --server-only --manylinux manylinux_2_28

##: sdist	Build the source archive dist/release/taskquorum-*.tar.gz
.PHONY: sdist
sdist: .venv/.runtime
	@$(BACKEND) sdist dist/release

define install-wheel
	@$(INSTALL) --no-deps --force-reinstall $(1)/taskquorum-*.whl
	@{ test -e .git && git describe --always --abbrev=9 --dirty=+ 2>/dev/null || echo unknown; } > .venv/.built-from
	@echo "make: $(BIN)/taskquorum is ready"
endef

##: build	Build the wheel and install it into .venv, together with the development tools
.PHONY: build
build: .venv/.installed wheel
	$(call install-wheel,dist)

##: dev	Install the checkout into .venv in editable mode. Run it again only after you change Rust, Cython or a kernel
.PHONY: dev
dev: .venv/.installed
	@rm -rf build/editable
	@$(BACKEND) editable build/editable
	$(call install-wheel,build/editable)

##: run	Build only what the demo needs, and run the demo
.PHONY: run
run: .venv/.runtime
	@rm -rf build/run-wheel
	@$(BACKEND) wheel build/run-wheel
	$(call install-wheel,build/run-wheel)
	$(BIN)/taskquorum demo

# Test tools have their own target directories, so that their cargo features never reach a product build.
# The directory for failpoints starts as a copy of the product's, which avoids compiling the dependencies again.
FAILPOINTS_TARGET := $(CACHE)/target-failpoints

##: build-failpoints	Build the wheel with failpoints into build/failpoints (docs/internals/testing.md)
.PHONY: build-failpoints
build-failpoints: build
	@test -d $(FAILPOINTS_TARGET) || $(BACKEND) copy-target $(FAILPOINTS_TARGET)
	@rm -rf build/failpoints build/failpoints-wheel
	@CARGO_TARGET_DIR=$(FAILPOINTS_TARGET) $(BACKEND) wheel build/failpoints-wheel --kernels --failpoints --unoptimised
	@$(INSTALL) --no-deps --target build/failpoints build/failpoints-wheel/taskquorum-*.whl

##: earlier	Build the previous version, and copy the older SDKs, into build/earlier (needs the git history)
.PHONY: earlier
earlier: build
	@PATH="$$PWD/$(BIN):$$PATH" $(BIN)/python -m tools.earlier_versions

.PHONY: earlier-sdks
earlier-sdks: .venv/.installed
	@$(BIN)/python -m tools.earlier_versions --only-sdks

##: lossyfs	Build the file system that drops unsynced writes, for the fault suites `power` and `disk`
.PHONY: lossyfs
lossyfs: tools
	@CARGO_TARGET_DIR=$(CACHE)/target-lossyfs cargo build --release --locked --quiet --manifest-path rust/testing/lossyfs/Cargo.toml

##: seaweedfs	Install the S3-compatible server that the bucket tests use, from conda-forge (needs micromamba)
.PHONY: seaweedfs
seaweedfs:
	@test -x $(CACHE)/seaweedfs/bin/weed || micromamba create --yes --quiet --prefix $(CACHE)/seaweedfs --channel conda-forge seaweedfs

##: kubernetes	Install Helm and the Kubernetes control plane that the tests use, from conda-forge (needs micromamba)
.PHONY: kubernetes
kubernetes:
	@test -x $(CACHE)/kubernetes/bin/helm || micromamba create --yes --quiet --prefix $(CACHE)/kubernetes --channel conda-forge \
		kubernetes-server kubernetes-client kubernetes-helm etcd

##: manifests	Regenerate the plain manifests in docker/kubernetes from the Helm chart
.PHONY: manifests
manifests: kubernetes
	$(PYTHON) -m tools.manifests $(CACHE)/kubernetes/bin/helm

##: nextest	Install cargo-nextest, which runs the Rust tests faster, from conda-forge (needs micromamba)
.PHONY: nextest
nextest:
	@test -x $(CACHE)/nextest/bin/cargo-nextest || micromamba create --yes --quiet --prefix $(CACHE)/nextest --channel conda-forge cargo-nextest

##: javascript	Install the packages from npm (needs Node.js 26)
.PHONY: javascript
javascript: $(NPM_PACKAGES)

$(NPM_PACKAGES): %/node_modules/.package-lock.json: %/package-lock.json
	@cd $* && npm ci --silent --no-audit --no-fund --ignore-scripts
	@touch $@

# ---- checking ----------------------------------------------------------------------------------------------------

##: quick	Run the Python tests listed in tests/quick.txt against the editable install (about a minute)
.PHONY: quick
quick: dev
	$(BIN)/python -m pytest -q -m "not long" --numprocesses 3 --dist loadfile $$(grep -v '^#' tests/quick.txt)

# These tests pin generated pages, public signatures, citations, error texts and private names of the replay engine.
PINNED_TESTS := tests/manual/test_{help,invariants,threat_model,glossary}.py tests/api/test_{rejection_text,real_answers}.py \
	tests/replay/test_{generated_programs,memory_journal,retries}.py tests/compatibility/test_interface.py \
	tests/cluster/operations/test_alerts.py \
	tests/manual/test_pages.py::test_the_error_reference_lists_the_replay_warnings_of_the_sdk

##: precheck	Run the checks that a change often breaks as a side effect, and keep the editable install [RUST=1]
.PHONY: precheck
precheck: dev
	@CI=true $(MAKE) --no-print-directory --keep-going -o build lint lint-javascript docs test-pinned \
		$(if $(RUST),gates test-rust mutants-cut)

.PHONY: test-pinned
test-pinned:
	$(BIN)/python -m pytest -q $(ORDINARY) --numprocesses 3 --dist loadfile $$(grep -v '^#' tests/quick.txt) $(PINNED_TESTS)

##: test	Run the Rust, Python and TypeScript tests of every area, including some that kill real processes
.PHONY: test
test:
	@echo "make: the tests take about 15 minutes on two cores, plus 15 for the first build. For a one-minute check, use 'make quick'."
	@$(MAKE) --no-print-directory -j2 build linear-check
	@$(MAKE) --no-print-directory -j2 -o build -o linear-check test-python compile-rust-tests PART=fast
	@$(MAKE) --no-print-directory -o build test-rust test-typescript PART=fast

##: test-slow	Run the slow Python and TypeScript tests, which `make test` leaves out
.PHONY: test-slow
test-slow: build linear-check
	@$(MAKE) --no-print-directory -o build -o linear-check test-python test-typescript PART=slow

# Optimising the test programs would take longer than it saves. Dependencies keep the wheel's settings.
OWN_CRATES := $(filter-out lossyfs testing,$(notdir $(wildcard rust/* rust/testing/*)))
TEST_PROFILE := $(foreach crate,$(OWN_CRATES),$(foreach set,opt-level=0 debug=false,--config profile.release.package.$(crate).$(set)))
# The crate `native` has no tests, and would need a libpython to link with.
RUST_TESTS := --release $(TEST_PROFILE) --workspace --exclude native --locked --lib --bins --tests

# At the lowest priority, the compiler uses the time in which the Python tests wait.
.PHONY: compile-rust-tests
compile-rust-tests:
	@nice -n 19 env $(IN_COPY) tests cargo build --quiet $(RUST_TESTS)

##: test-rust	Run the Rust tests
.PHONY: test-rust
test-rust: export PATH := $(PATH):$(CACHE)/nextest/bin
test-rust: prepare
	@$(if $(CI),export PROPTEST_RNG_SEED=1;) if cargo nextest --version >/dev/null 2>&1; then \
		$(IN_COPY) tests cargo nextest run $(RUST_TESTS) --profile $(NEXTEST_PROFILE); \
	else \
		echo "make: cargo test runs the same tests as cargo-nextest, only slower. 'make nextest' installs it."; \
		$(IN_COPY) tests cargo test $(RUST_TESTS); fi
	$(ON_LINUX) CARGO_TARGET_DIR=$(CACHE)/target-lossyfs cargo test --release --locked --manifest-path rust/testing/lossyfs/Cargo.toml \
		-- $$($(CAN_MOUNT) && echo --include-ignored)

ORDINARY_MARKERS := not (long or install or compatibility or external)
ORDINARY := -m "$(ORDINARY_MARKERS)"
# `make test` passes PART=fast, and `make test-slow` passes PART=slow. Without it, the two targets below run both parts.
MARKERS_fast := and not slow
MARKERS_slow := and slow
IN_PART = -m "$(ORDINARY_MARKERS) $(MARKERS_$(PART))"
TYPESCRIPT_TESTS_ := $(patsubst typescript/%,%,$(wildcard typescript/test/*.test.ts))
TYPESCRIPT_TESTS_slow := $(patsubst %,test/%.test.ts,conformance feedback memory package process retries tracing)
TYPESCRIPT_TESTS_fast := $(filter-out $(TYPESCRIPT_TESTS_slow),$(TYPESCRIPT_TESTS_))

##: test-python	Run the Python tests [PART=fast|slow]
.PHONY: test-python
test-python: build linear-check
	@$(ON_LINUX) $(MAKE) --no-print-directory lossyfs
	$(WITH_NODE) $(BIN)/python -m pytest $(IN_PART) $(WORKERS) $(call pytest-options,python$(PART:%=-%)) \
		--ignore tests/failpoints --ignore tests/integrations --ignore tests/manual/test_model_pages.py
	$(BIN)/python -m tests.integrations $(IN_PART) --numprocesses 3 --dist loadfile $(call pytest-options,integrations$(PART:%=-%))
	$(BIN)/python -m pytest bench/micro -q -p no:cacheprovider --override-ini testpaths=bench/micro --benchmark-disable

##: test-typescript	Run the tests of the TypeScript SDK against real nodes, if Node.js 26 or newer is installed [PART=fast|slow]
.PHONY: test-typescript
test-typescript: build
	@if node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' 2>/dev/null; then \
		$(MAKE) --no-print-directory $(NPM_PACKAGES); \
		cd typescript && $(WITH_NODE) PYTHON="$(CURDIR)/$(BIN)/python" npm run --silent test-files -- $(TYPESCRIPT_TESTS_$(PART)); \
	else \
		echo "make: the TypeScript tests were skipped, because they need Node.js 26 or newer."; \
		test -z "$(CI)"; fi

# These tests keep two cores busy for minutes, so they run alone. Beside them, Ray can miss its own time limit for starting.
CHAT_RULES := tests/integrations/test_chat_rules.py

# With DEBUG=pw:api, the report of a failed test shows when each action of the browser happened.
##: test-external	Run the tests that need Ray, Kubernetes (`make kubernetes`) or Chromium
.PHONY: test-external
test-external: build javascript
	$(BIN)/python -m pytest tests/ui --numprocesses 3 --dist loadfile $(call pytest-options,dashboard)
	$(WITH_NODE) DEBUG=pw:api $(BIN)/python -m tests.integrations -m external --ignore $(CHAT_RULES) \
		--numprocesses 3 --dist loadfile $(call pytest-options,external)
	$(WITH_NODE) $(BIN)/python -m tests.integrations $(CHAT_RULES) $(call pytest-options,chat-rules)

##: test-failpoints	Run the tests that need the build with failpoints
.PHONY: test-failpoints
test-failpoints: build-failpoints lossyfs
	$(BIN)/python -m pytest tests/failpoints $(ORDINARY) --numprocesses 3 --dist loadfile $(call pytest-options,failpoints)

NEWEST := 3.15
NEWEST_PYTHON ?= python$(NEWEST)
NEWEST_BIN := build/python-$(NEWEST)/bin
NEWEST_TARGET := $(CACHE)/target-python-$(NEWEST)
NEWEST_TESTS := tests/sdk tests/replay $(wildcard $(patsubst %,tests/cluster/*/test_%.py,replay_* steps step_costs step_output \
	open_steps unawaited_calls unchanged_values endpoints))

.PHONY: newest-python
newest-python:
	@test -x $(NEWEST_BIN)/python || $(NEWEST_PYTHON) -m venv build/python-$(NEWEST)
	@$(NEWEST_BIN)/pip install --quiet --disable-pip-version-check --no-compile --constraint tools/requirements/dev.txt \
		$(addprefix -r tools/requirements/,runtime.txt build.txt sdk-tests.in)

# The nodes of these tests interpret the scheduler's kernels, which would take minutes to compile again for this Python.
##: test-newest-python	Run the tests of the SDK and of replay on Python 3.15, for which it compiles orjson [NEWEST_PYTHON=path]
.PHONY: test-newest-python
test-newest-python: build newest-python
	@test -d $(NEWEST_TARGET) || $(BACKEND) copy-target $(NEWEST_TARGET)
	@rm -rf build/newest-wheel
	@PATH="$$PWD/$(NEWEST_BIN):$$PATH" CARGO_TARGET_DIR=$(NEWEST_TARGET) python -m tools.build_backend wheel build/newest-wheel --unoptimised
	@$(NEWEST_BIN)/pip install --quiet --disable-pip-version-check --no-deps --force-reinstall build/newest-wheel/taskquorum-*.whl
	TASKQUORUM_SMALL=1 $(NEWEST_BIN)/python -m pytest $(NEWEST_TESTS) $(ORDINARY) $(WORKERS) $(call pytest-options,newest-python)

##: test-compatibility	Test mixed versions of agents and nodes, and upgrades with running tasks (needs the git history)
.PHONY: test-compatibility
test-compatibility: earlier
	$(BIN)/python -m pytest -m compatibility tests/compatibility --numprocesses 3 $(call pytest-options,compatibility)

##: test-previous-release	Run the previous release's examples and black-box tests on this version (needs the git history) [COMMIT=c]
.PHONY: test-previous-release
test-previous-release: build $(if $(COMMIT),,test-previous-typescript)
	$(BIN)/python -m tests.previous_release $(if $(COMMIT),--commit $(COMMIT)) $(if $(SHORT),--skip-unchanged) \
		$(WORKERS) $(call pytest-options,previous-release)

##: test-previous-typescript	Run only the previous release's TypeScript tests, on its own SDK and on this one (needs the git history)
.PHONY: test-previous-typescript
test-previous-typescript: build javascript
	$(WITH_NODE) $(BIN)/python -m tests.previous_release.typescript --test-reporter=spec

REPLAY := $(BIN)/python -m tests.replay --processes $(or $(PROCESSES),$(CORES))
RETRIES := $(BIN)/python -m tests.replay.retries --processes $(or $(PROCESSES),$(CORES))

##: test-replay	Crash generated task programs at every point and check their results [REPLAY_RUNS=100000 PROCESSES=n]
.PHONY: test-replay
test-replay: build
	$(REPLAY) --mode default --mix full --runs $(or $(REPLAY_RUNS),100000)
	$(REPLAY) --mode lenient --mix full --runs 20000
	$(REPLAY) --mode failing --mix full --runs 20000
	$(RETRIES) --seeds 1000
	$(RETRIES) --seeds 300 --real-node
	$(BIN)/python -m tests.replay.planted_bugs
	$(BIN)/python -m tests.replay.real_nodes

##: test-replay-earlier	Check that programs that replay correctly on earlier SDKs still do (needs the git history) [REPLAY_RUNS=13000]
.PHONY: test-replay-earlier
test-replay-earlier: build earlier-sdks
	$(REPLAY) --compare --earlier build/earlier/b6dcb7e --mix compatible --runs $(or $(REPLAY_RUNS),13000)
	$(REPLAY) --compare --earlier build/earlier/a3fc37f --strict --mix full --runs $(or $(REPLAY_RUNS),13000)
	$(REPLAY) --compare --earlier build/earlier/72b1a2e --mix full --runs $(or $(REPLAY_RUNS),13000)
	$(REPLAY) --compare --earlier build/earlier/9e414c9 --mix full --runs $(or $(REPLAY_RUNS),13000)
	$(REPLAY) --compare --earlier build/earlier/58dda50 --mix full --runs $(or $(REPLAY_RUNS),13000)
	$(REPLAY) --compare --earlier build/earlier/5f008ac --mix full --runs $(or $(REPLAY_RUNS),13000)
	$(RETRIES) --compare --earlier build/earlier/5f008ac --seeds $$(( $(or $(REPLAY_RUNS),13000) / 5 ))

##: test-mixed	Run mixed jobs on three nodes under random faults (about a minute for each seed; needs FUSE) [SEEDS=10 FIRST=1]
.PHONY: test-mixed
test-mixed: build lossyfs
	$(BIN)/python -m tests.mixed --first $(or $(FIRST),1) --seeds $(or $(SEEDS),10)

##: test-kills	Kill an agent 20 times in a long tool loop, for each model client and framework (needs Linux namespaces)
.PHONY: test-kills
test-kills: build
	for name in openai anthropic pydantic_ai langchain openai_agents langgraph; do $(BIN)/python -m tests.integrations.kills $$name; done

##: test-real-model	Run the wrapped model clients and a planner against llama.cpp with a small real model (needs micromamba; downloads both once)
.PHONY: test-real-model
test-real-model: build javascript
	$(WITH_NODE) $(BIN)/python -m tests.integrations.real_model

##: test-keycloak	Sign in through Keycloak in a real browser (needs Java, Maven and Chromium; downloads Keycloak once)
.PHONY: test-keycloak
test-keycloak: build
	@test -d $(CACHE)/keycloak || mvn --quiet dependency:copy -DoutputDirectory=$(CACHE)/keycloak \
		-Dartifact=org.keycloak:keycloak-quarkus-dist:26.7.3:tar.gz
	$(BIN)/python -m tests.integrations -m long -k keycloak

##: test-install	Install the last commit with pip into empty environments, and use each installation
.PHONY: test-install
test-install: build client
	@rm -rf build/server-wheel
	@$(BACKEND) wheel build/server-wheel --server-only
	$(BIN)/python -m pytest -m install -s tests/packaging

##: test-release	Build the release wheels, audit them, and run the demo from them (needs micromamba)
.PHONY: test-release
test-release: .venv/.runtime
	@rm -rf dist/release
	tools/manylinux.sh $(MAKE) --no-print-directory -o .venv/.runtime release
	$(BIN)/python -m tests.packaging.release dist/release

##: test-arm64	Cross-compile for Linux arm64, and run the tests of store, node and transport under qemu (see tools/cross.sh)
.PHONY: test-arm64
test-arm64: .venv/.runtime
	@# qemu keeps about 280 kB for every thread that has ended, so the two tests that reopen RocksDB for every damage exhaust memory.
	tools/cross.sh arm64 test --release --no-fail-fast --lib --tests -p store -p node -p transport -- --skip opens_intact_or_reports

##: check-macos	Run `cargo check` for macOS on arm64 (see tools/cross.sh)
.PHONY: check-macos
check-macos: .venv/.runtime
	tools/cross.sh macos check -p native

##: test-windows	Run the tests of the client and of a plain agent on Python for Windows, under Wine (see tools/wine.sh)
.PHONY: test-windows
test-windows: build
	$(BIN)/python -m tests.packaging.windows

##: test-long	Run the long tests, such as 50 random kills under load
.PHONY: test-long
test-long: build
	$(BIN)/python -m pytest -m long -s

##: verify	Run `gates`, then `test` and `test-slow`
.PHONY: verify
verify: gates test test-slow

##: gates	Run `lint`, `lint-javascript` and `docs`, and the checks that need a build (clippy and stubtest)
.PHONY: gates
gates: lint lint-javascript docs build
	@$(IN_COPY) tests cargo clippy --release $(TEST_PROFILE) --workspace --all-targets --locked -- -D warnings
	$(ON_LINUX) CARGO_TARGET_DIR=$(CACHE)/target-lossyfs cargo clippy --release --all-targets --locked --manifest-path rust/testing/lossyfs/Cargo.toml -- -D warnings
	$(WITH_MYPY_CACHE) MYPYPATH=pysrc $(BIN)/stubtest --mypy-config-file mypy.ini taskquorum_server._native taskquorum_server._http

##: lint	Check formatting, lint rules, imports and types. This needs no build
.PHONY: lint
lint: .venv/.installed
	cargo fmt --all --check
	cargo fmt --check --manifest-path rust/testing/lossyfs/Cargo.toml
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	PYTHONPATH=pysrc $(BIN)/lint-imports --no-cache --no-logo
	$(BIN)/python tools/sync_client.py --check
	$(BIN)/python tools/python_commands.py --check
	$(WITH_MYPY_CACHE) $(BIN)/mypy

# A file of the dashboard opts in to both checks with the comment `// @ts-check`, which is the per-file form of `tsc --checkJs`.
BIOME_FILES = typescript examples/chat $$(grep -rlx --include='*.js' '// @ts-check' pysrc/taskquorum_server/features/dashboard/ui)

##: lint-javascript	Check the formatting, lint rules and types of the TypeScript SDK, the chat example and the dashboard
.PHONY: lint-javascript
lint-javascript: javascript
	$(WITH_NODE) biome ci --error-on-warnings $(BIOME_FILES)
	$(WITH_NODE) tsc --project tsconfig.json
	$(WITH_NODE) tsc --project typescript
	$(WITH_NODE) tsc --project examples/chat

##: fix	Format the sources, fix lint findings, and regenerate the synchronous client and the Python commands
.PHONY: fix
fix: .venv/.installed
	cargo fmt --all
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .
	$(BIN)/python tools/sync_client.py
	$(BIN)/python tools/python_commands.py

# ---- documenting -------------------------------------------------------------------------------------------------

##: docs	Build the manual as a website in build/site, with search and llms.txt. A broken link fails the build
.PHONY: docs
docs: .venv/.installed
	$(BIN)/zensical build --clean --strict

##: reference	Regenerate the pages in docs/reference that are made from the code, and the wire types of the TypeScript SDK
.PHONY: reference
reference: dev javascript
	$(BIN)/python -m tools.response_types
	$(BIN)/python -m tools.docs
	$(BIN)/python -m tools.docs.openapi | $(WITH_NODE) node typescript/scripts/wire-types/main.ts
	$(WITH_NODE) node typescript/scripts/reference.ts

# ---- measuring ---------------------------------------------------------------------------------------------------

##: targets	Measure the nine design targets on real nodes, and write bench/out/targets.html (under ten minutes) [ONLY=a,b]
.PHONY: targets
targets: build
	@$(ON_LINUX) $(MAKE) --no-print-directory lossyfs
	$(BIN)/python -m bench.targets $(if $(ONLY),--only $(ONLY))

##: bench	Run the microbenchmarks and a three-node benchmark, and write bench/out/bench.html (about 5 minutes)
.PHONY: bench
bench: build
	@mkdir -p bench/out
	cargo run --release --locked --quiet -p codec --example frame_rate | tee bench/out/codec.txt
	cargo run --release --locked --quiet -p machine --example apply_rate | tee bench/out/machine.txt
	$(BIN)/python -m pytest bench/micro -q -p no:cacheprovider --override-ini testpaths=bench/micro --benchmark-json=bench/out/micro.json
	$(BIN)/python -m bench.harness

##: bench-observers	Measure the lag of 101 complete nodes, kill a third of them, and simulate separate machines (8 GB of memory)
.PHONY: bench-observers
bench-observers: build sim-build
	$(BIN)/python -m bench.observers
	$(SIM) --profile scale --voters 101 --seed 1

##: bench-scheduling	Evaluate the scheduler on public data sets and generated loads (an hour or more) [SETS=a,b SEEDS=1,2]
.PHONY: bench-scheduling
bench-scheduling: kernels
	PYTHONPATH=pysrc $(BIN)/python -m bench.scheduling.everything $(if $(SETS),--sets $(SETS)) $(if $(SEEDS),--seeds $(SEEDS))

##: bench-sdk	Compare with NATS JetStream, PgQueuer and Celery (about an hour) [SYSTEMS=a,b ROUNDS=5 RUN_S=60]
.PHONY: bench-sdk
bench-sdk: build .venv/.peers
	$(BIN)/python -m bench.sdk --out bench/out/sdk.json $(if $(SYSTEMS),--systems $(SYSTEMS)) $(if $(ROUNDS),--rounds $(ROUNDS)) \
		$(if $(RUN_S),--seconds $(RUN_S))

##: bench-durable	Compare steps, signals and streams with DBOS and Restate (under ten minutes; needs PostgreSQL, npm and Linux namespaces)
.PHONY: bench-durable
bench-durable: build .venv/.peers build/restate
	$(BIN)/python -m bench.sdk.durable

##: bench-chat	Compare streamed replies with a bare client and with DBOS (needs PostgreSQL and Linux namespaces)
.PHONY: bench-chat
bench-chat: build javascript .venv/.peers
	$(WITH_NODE) $(BIN)/python -m bench.chat
	$(BIN)/python -m bench.chat --systems bare,chat_turn,unbatched --tls

##: bench-distance	Count the round trips between nodes that operations take, beside etcd (needs a C compiler and Linux namespaces)
.PHONY: bench-distance
bench-distance: build kubernetes
	$(BIN)/python -m bench.distance --etcd $(CACHE)/kubernetes/bin/etcd

build/restate:
	@mkdir -p $@.new
	cd $@.new && tar -xzf $$(npm pack --silent @restatedev/restate-server-linux-$(if $(filter aarch64,$(shell uname -m)),arm64,x64)@1.7.12) --strip-components=1 && rm *.tgz
	@mv $@.new $@

##: bench-all	Run the benchmarks in bench/README.md, and update the manual's tables (about 9 hours) [ONLY="a b" MINUTES_MAX=n PUBLISHED=1]
.PHONY: bench-all
bench-all: build javascript kubernetes .venv/.peers build/restate
	$(WITH_NODE) sh -c 'PATH="$$PATH:$(CACHE)/kubernetes/bin" $(BIN)/python -m bench.figures $(ONLY) \
		$(if $(MINUTES_MAX),--minutes-max $(MINUTES_MAX)) $(if $(PUBLISHED),--published)'

##: soak-agents	Run misbehaving task functions on four agents, and check that no agent exits [MINUTES=60]
.PHONY: soak-agents
soak-agents: build
	$(BIN)/python -m tests.soak_agents --minutes $(or $(MINUTES),60) --agents 4

##: loadtest	Run Locust against three nodes for 30 seconds, compare with the targets, and write loadtest/out/load.html
.PHONY: loadtest
loadtest: build
	$(BIN)/python -m loadtest.run

##: pictures	Take the screenshots of the dashboard in docs/images (about 2 minutes; needs Chromium)
.PHONY: pictures
pictures: build
	$(BIN)/python -m tools.docs.pictures

# ---- faults ------------------------------------------------------------------------------------------------------

##: sim	Run the simulator on all cores, skipping recorded seeds [SEEDS=n FIRST=k PROFILE=p VOTERS=3,5,7]
.PHONY: sim
sim: sim-build
	$(PYTHON) -m tests.fault_suites.simulate $(SIM) --seeds $(or $(SEEDS),1000) --first $(or $(FIRST),1) \
		--profile $(or $(PROFILE),all) --voters $(or $(VOTERS),3$(,)5$(,)7)

# The simulator does not link RocksDB. Its own target directory keeps its build profile from triggering a RocksDB build.
SIM := $(CACHE)/target-sim/sim/sim
, := ,
.PHONY: sim-build
sim-build: | tools
	CARGO_TARGET_DIR=$(CACHE)/target-sim $(IN_COPY) simulator cargo build --profile sim --locked -p sim

# $(call seeds,N) is N, or a fifth of it with SHORT=1.
seeds = $(if $(SHORT),$$(($(1) / 5)),$(1))

##: sim-cut	Run the simulator seeds that CI runs, even if they are already recorded [SHORT=1]
.PHONY: sim-cut
sim-cut: sim-build
	$(SIM) --profile all --voters 3,5,7 --first 1 --seeds $(call seeds,750) --threads $(CORES)
	$(SIM) --profile ahead --voters 3,5 --first 1 --seeds $(call seeds,150) --threads $(CORES)
	$(SIM) --profile shared --voters 3,5 --first 1 --seeds $(call seeds,300) --threads $(CORES)
	$(SIM) --profile steps --voters 3,5 --first 1 --seeds $(call seeds,150) --threads $(CORES)
	$(SIM) --profile blobs --voters 3,5 --first 1 --seeds $(call seeds,60) --threads $(CORES)
	$(SIM) --profile retention --voters 3,5 --first 1 --seeds $(call seeds,100) --threads $(CORES)
	$(SIM) --profile liveness --voters 3,5 --first 1 --seeds $(call seeds,40) --threads $(CORES)
	$(SIM) --profile sessions --voters 3,5 --first 1 --seeds $(call seeds,60) --threads $(CORES)
	$(SIM) --profile support --voters 3,5 --first 1 --seeds $(call seeds,60) --threads $(CORES)
	$(SIM) --profile lagging --voters 3,5 --first 1 --seeds $(call seeds,30) --threads $(CORES)
	$(SIM) --profile sick --voters 3,5 --first 1 --seeds $(call seeds,60) --threads $(CORES)
	$(SIM) --profile reuse --voters 3,5 --first 1 --seeds $(call seeds,60) --threads $(CORES)

##: mutants	Check that the simulator finds every planted bug [ONLY=name SEEDS_MAX=5000]
.PHONY: mutants
mutants: | tools
	$(PYTHON) -m tests.mutants $(if $(ONLY),--only $(ONLY)) --seeds-max $(or $(SEEDS_MAX),5000)

##: mutants-cut	Check the planted bugs with the seeds in tests/mutants/kills.toml, as CI does
.PHONY: mutants-cut
mutants-cut: | tools
	$(IN_COPY) simulator $(PYO3_PYTHON) -m tests.mutants --replay

##: fuzz	Fuzz all parsers in parallel (needs clang) [MINUTES=20 TARGETS="a b"]
.PHONY: fuzz
fuzz: build
	$(BIN)/python -m tests.fuzz --minutes $(or $(MINUTES),20) $(TARGETS)

##: trust	Run the simulator and every fault suite in full (many hours; continues after an interruption)
.PHONY: trust
trust: build-failpoints lossyfs linear-check
	if docker info >/dev/null 2>&1; then docker/build.sh; fi
	$(MAKE) sim SEEDS=1000000
	$(MAKE) sim SEEDS=2000 VOTERS=101
	$(BIN)/python -m tests.fault_suites run
	$(BIN)/python -m tests.fault_suites report

##: trust-cut	Run the short form of the simulator, the mutants and the fault suites, as `.ci/run --full` does
.PHONY: trust-cut
trust-cut: sim-cut mutants-cut trust-processes

##: trust-processes	Run the short form of the fault suites that use real processes. Some need root [SUDO=sudo]
.PHONY: trust-processes
trust-processes: build-failpoints lossyfs linear-check
	$(if $(SUDO),$(SUDO) --preserve-env env "PATH=$$PATH:/usr/sbin" "HOME=$$HOME") $(BIN)/python -m tests.fault_suites run --cut

##: docker-image	Build the image task-coordinator:latest (needs a Docker daemon, micromamba, and root for the base image)
.PHONY: docker-image
docker-image: .venv/.installed
	@# The machine's own compiler could need newer libraries than the base image has.
	tools/manylinux.sh $(MAKE) --no-print-directory wheel
	docker/build.sh

##: docker-test	Test the image, docker/compose.yaml and the Kubernetes pods as containers (3 to 5 minutes after the build)
.PHONY: docker-test
docker-test: build docker-image
	$(BIN)/python -m tests.docker

##: podman-test	Run `docker-test` with Podman in the place of Docker (see docker/podman.sh)
.PHONY: podman-test
podman-test: build
	docker/podman.sh $(MAKE) --no-print-directory -o build docker-test

##: linear-check	Build the checker for recorded histories (docs/internals/history-format.md)
.PHONY: linear-check
linear-check:
	CARGO_TARGET_DIR=$(CACHE)/target-linear cargo build --release --locked -p linear
	@echo "make: $(CACHE)/target-linear/release/linear-check is ready"

# ---- upkeep ------------------------------------------------------------------------------------------------------

##: lock	Pin the package versions in .venv in tools/requirements/*.txt
.PHONY: lock
lock: .venv/.peers
	$(BIN)/python tools/requirements/lock.py

##: clean	Delete the build output in this checkout, but not the shared cache
.PHONY: clean
clean:
	rm -rf dist build target .pytest_cache .mypy_cache .ruff_cache .hypothesis .benchmarks
