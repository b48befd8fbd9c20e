# Everything a contributor or CI runs. `make` alone prints the targets.
#
# What always holds: nothing here needs root; building and checking leave the sources as they are; and the environment that
# reaches RocksDB's bindings (`make env` prints it) is the same in every target, because a change in it compiles them and
# all that uses them again. What takes minutes to make is kept outside the checkout.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

PYTHON ?= $(firstword $(wildcard .venv/bin/python) $(shell command -v python3.11) python3)
CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/taskquorum
BIN := .venv/bin
BACKEND := PATH="$$PWD/$(BIN):$$PATH" $(BIN)/python -m build_backend
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check
# Packages are installed without bytecode: only what is imported gets compiled, and that must be kept.
unexport PYTHONDONTWRITEBYTECODE

CARGO_ENVIRONMENT := $(shell $(PYTHON) -m build_backend env 2>/dev/null)
$(foreach variable,$(CARGO_ENVIRONMENT),$(eval export $(variable)))

NEXTEST_PROFILE := $(if $(CI),ci,default)

##: help	this list
.PHONY: help
help:
	@sed -n 's/^##: //p' Makefile | awk -F'\t' '{ printf "make %-12s %s\n", $$1, $$2 }'

# ---- building ----------------------------------------------------------------------------------------------------

.PHONY: tools
tools:
	@test -n "$(PYO3_PYTHON)" || { echo "make: '$(PYTHON)' is not CPython 3.11 or newer: set PYTHON=/path/to/python"; exit 1; }
	@$(PYTHON) -m build_backend check

##: env	the environment of every cargo call here: eval "$(make env)", then call cargo by hand
.PHONY: env
env:
	@printf 'export %s\n' $(CARGO_ENVIRONMENT)

.venv/.runtime: requirements/runtime.txt requirements/build.txt | tools
	@echo "make: installing the locked Python packages into .venv"
	@test -x $(BIN)/python || $(PYO3_PYTHON) -m venv .venv
	@$(INSTALL) --no-compile -r requirements/runtime.txt -r requirements/build.txt
	@touch $@

.venv/.installed: requirements/dev.txt .venv/.runtime
	@echo "make: installing the tools of tests and benches into .venv"
	@$(INSTALL) --no-compile -r requirements/dev.txt
	@touch $@

.PHONY: prepare
prepare: .venv/.runtime
	@$(BACKEND) prepare

##: kernels	the placement kernels in machine code beside their sources, for PYTHONPATH=pysrc
.PHONY: kernels
kernels: .venv/.installed
	@$(BACKEND) kernels

##: wheel	dist/taskquorum-*.whl: server, SDK and compiled kernels in one file
.PHONY: wheel
wheel: .venv/.runtime
	@rm -f dist/*.whl
	@$(BACKEND) wheel dist --kernels

##: client	dist/release/taskquorum_client-*.whl: the SDK alone, for every platform
.PHONY: client
client:
	@rm -f dist/release/taskquorum_client-*.whl
	@$(PYTHON) -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir dist/release ./client

##: release	the client, and beside it the server that depends on it; on Linux it needs a compiler for manylinux_2_28
.PHONY: release
release: .venv/.runtime client
	@$(BACKEND) wheel dist/release --kernels --server-only --manylinux manylinux_2_28

define install-wheel
	@$(INSTALL) --no-deps --force-reinstall $(1)/taskquorum-*.whl
	@{ git describe --always --abbrev=9 --dirty=+ 2>/dev/null || echo unknown; } > .venv/.built-from
	@echo "make: $(BIN)/taskquorum is ready"
endef

##: build	the wheel, installed in .venv with the tools of tests and benches
.PHONY: build
build: .venv/.installed wheel
	$(call install-wheel,dist)

##: run	the shortest way to the demo: a build without those tools, whose kernels are interpreted
.PHONY: run
run: .venv/.runtime
	@rm -rf build/run-wheel
	@$(BACKEND) wheel build/run-wheel
	$(call install-wheel,build/run-wheel)
	$(BIN)/taskquorum demo

# Test tools have target directories of their own: a product build must never see their features.
# The one with failpoints begins as a copy, taken under cargo's lock, so that dependencies are not compiled again.
FAILPOINTS_TARGET := $(CACHE)/target-failpoints

##: build-failpoints	the same wheel with failpoints (docs/failpoints.md), in build/failpoints: PYTHONPATH=build/failpoints
.PHONY: build-failpoints
build-failpoints: build
	@test -d $(FAILPOINTS_TARGET) || { echo "make: copying the build cache to $(FAILPOINTS_TARGET)"; \
		flock $(CARGO_TARGET_DIR)/release/.cargo-lock cp -a $(CARGO_TARGET_DIR) $(FAILPOINTS_TARGET).new; mv $(FAILPOINTS_TARGET).new $(FAILPOINTS_TARGET); }
	@rm -rf build/failpoints build/failpoints-wheel
	@CARGO_TARGET_DIR=$(FAILPOINTS_TARGET) $(BACKEND) wheel build/failpoints-wheel --kernels --failpoints
	@$(INSTALL) --no-deps --target build/failpoints build/failpoints-wheel/taskquorum-*.whl

# The version that programs, agents and nodes in the field may still be of. It is compiled once a machine, from this repository's own
# history, with a target directory of its own: cargo would take its old files for what it has compiled of the new ones.
EARLIER := eb07f9e
EARLIER_KEPT := $(CACHE)/releases/$(EARLIER)

##: earlier	the wheel of the version that this one must work beside, in build/earlier: PYTHONPATH=build/earlier
.PHONY: earlier
earlier: build
	@if ! ls $(EARLIER_KEPT)/taskquorum-*.whl >/dev/null 2>&1; then \
		git cat-file -e $(EARLIER)^{commit} || { echo "make: the history of this checkout does not reach back to $(EARLIER)"; exit 1; }; \
		echo "make: compiling $(EARLIER), minutes, once: it is kept in $(EARLIER_KEPT)"; \
		rm -rf build/earlier-source; mkdir -p build/earlier-source $(EARLIER_KEPT); \
		git archive $(EARLIER) | tar -x -C build/earlier-source; \
		find build/earlier-source/rust build/earlier-source/cython_ext -type f -exec touch {} +; \
		ln -s ../../.venv build/earlier-source/.venv; \
		test -d $(CACHE)/target-earlier || flock $(CARGO_TARGET_DIR)/release/.cargo-lock cp -a $(CARGO_TARGET_DIR) $(CACHE)/target-earlier; \
		MAKEFLAGS= $(MAKE) --no-print-directory -C build/earlier-source CARGO_TARGET_DIR=$(CACHE)/target-earlier \
			$(filter-out CARGO_TARGET_DIR=%,$(CARGO_ENVIRONMENT)) PYTHON=$(PYO3_PYTHON) BUILD_ENV=$(CURDIR)/.venv \
			CARGO_PROFILE_RELEASE_DEBUG=false wheel; \
		cp build/earlier-source/dist/taskquorum-*.whl $(EARLIER_KEPT); rm -rf build/earlier-source $(CACHE)/target-earlier; \
	fi
	@rm -rf build/earlier
	@$(INSTALL) --no-deps --target build/earlier $(EARLIER_KEPT)/taskquorum-*.whl

##: lossyfs	the file system that forgets what was not synced, for the suites power and disk
.PHONY: lossyfs
lossyfs: tools
	@CARGO_TARGET_DIR=$(CACHE)/target-lossyfs cargo build --release --locked --quiet --manifest-path rust/lossyfs/Cargo.toml

##: seaweedfs	the S3-compatible server for the test of blobs in a bucket, from conda-forge (needs micromamba)
.PHONY: seaweedfs
seaweedfs:
	@test -x $(CACHE)/seaweedfs/bin/weed || micromamba create --yes --quiet --prefix $(CACHE)/seaweedfs --channel conda-forge seaweedfs

# ---- checking ----------------------------------------------------------------------------------------------------

##: test	everything a change must pass: the Rust tests and the Python ones, real processes and SIGKILL included
.PHONY: test
test:
	@echo "make: the tests take about 15 minutes on two cores; the first build on a machine adds as much"
	@$(MAKE) --no-print-directory test-rust test-python

# Optimising the test programs fully takes far longer than they run. Dependencies stay as the wheel has them.
OWN_CRATES := $(filter-out lossyfs,$(notdir $(wildcard rust/*)))
TEST_PROFILE := $(foreach crate,$(OWN_CRATES),$(foreach set,opt-level=1 debug=false,--config profile.release.package.$(crate).$(set)))

##: test-rust	the Rust half of `test`
.PHONY: test-rust
test-rust: prepare
	@if cargo nextest --version >/dev/null 2>&1; then \
		cargo nextest run --release $(TEST_PROFILE) --workspace --locked --profile $(NEXTEST_PROFILE); \
	else \
		echo "make: cargo-nextest is not installed, cargo test runs the same tests, only slower"; \
		cargo test --release $(TEST_PROFILE) --workspace --locked --lib --bins --tests; fi
	CARGO_TARGET_DIR=$(CACHE)/target-lossyfs cargo test --release --locked --quiet --manifest-path rust/lossyfs/Cargo.toml

# Most of these tests wait for processes: three wait side by side on two cores. A file's tests share one cluster.
##: test-python	the Python half of `test`
.PHONY: test-python
test-python:
	@$(MAKE) --no-print-directory -j2 earlier build-failpoints linear-check
	$(BIN)/python -m pytest -m "not long and not install" --numprocesses 3 --dist loadfile --durations 15
	$(BIN)/python -m pytest bench/micro -q -p no:cacheprovider --override-ini testpaths=bench/micro --benchmark-disable

##: test-install	pip installs the last commit into empty environments: from git, from a folder, the client; then they are used
.PHONY: test-install
test-install: build client
	@rm -rf build/server-wheel
	@$(BACKEND) wheel build/server-wheel --server-only
	$(BIN)/python -m pytest -m install -s tests/packaging

##: test-long	the tests with many rounds, such as 50 random kills under load
.PHONY: test-long
test-long: build
	$(BIN)/python -m pytest -m long -s

##: verify	the read-only gates (rustfmt, clippy, ruff, imports, mypy, stubtest), then `test`
.PHONY: verify
verify: gates test

##: gates	the read-only gates alone
.PHONY: gates
gates: build
	cargo fmt --all --check
	cargo clippy --release --workspace --all-targets --locked -- -D warnings
	cargo fmt --check --manifest-path rust/lossyfs/Cargo.toml
	CARGO_TARGET_DIR=$(CACHE)/target-lossyfs cargo clippy --release --all-targets --locked --manifest-path rust/lossyfs/Cargo.toml -- -D warnings
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	PYTHONPATH=pysrc $(BIN)/lint-imports --no-cache --no-logo
	$(BIN)/python tools/sync_client.py --check
	$(BIN)/python tools/size_limits.py
	$(BIN)/python tools/doc_words.py
	$(BIN)/mypy
	MYPYPATH=pysrc $(BIN)/stubtest --mypy-config-file mypy.ini taskquorum_server._native taskquorum_server._http

##: fix	formats and repairs what the gates can repair
.PHONY: fix
fix: .venv/.installed
	cargo fmt --all
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .
	$(BIN)/python tools/sync_client.py

# ---- measuring ---------------------------------------------------------------------------------------------------

##: bench	micro benchmarks, then the harness on three real nodes: bench/out/bench.json and bench.html (about 5 minutes)
.PHONY: bench
bench: build
	@mkdir -p bench/out
	cargo run --release --locked --quiet -p codec --example frame_rate | tee bench/out/codec.txt
	cargo run --release --locked --quiet -p machine --example apply_rate | tee bench/out/machine.txt
	$(BIN)/python -m pytest bench/micro -q -p no:cacheprovider --override-ini testpaths=bench/micro --benchmark-json=bench/out/micro.json
	$(BIN)/python -m bench.harness

# Selects native too, so that cargo's features stay the same and RocksDB's bindings are not compiled again.
##: bench-observers	5 voters and 96 observers at 200 submits/s: lag of every member, the leader's CPU (about 4 minutes)
.PHONY: bench-observers
bench-observers: build
	cargo build --release --locked --quiet -p native -p observer
	$(BIN)/python -m bench.observers --host-binary $(CARGO_TARGET_DIR)/release/observer-host

##: bench-scheduling	the scheduler on public data sets and generated loads: bench/out/scheduling/index.html (an hour or more) [SETS=a,b SEEDS=1,2]
.PHONY: bench-scheduling
bench-scheduling: kernels
	PYTHONPATH=pysrc $(BIN)/python -m bench.scheduling.everything $(if $(SETS),--sets $(SETS)) $(if $(SEEDS),--seeds $(SEEDS))

##: bench-sdk	what a user of the SDK gets, beside Celery and procrastinate where they are installed (about 3 minutes)
.PHONY: bench-sdk
bench-sdk: build
	$(BIN)/python -m bench.sdk --peers

##: soak-agents	functions that misbehave in every way, against four agents: no agent ends, every attempt counts [MINUTES=60]
.PHONY: soak-agents
soak-agents: build
	$(BIN)/python -m tests.soak_agents --minutes $(or $(MINUTES),60) --agents 4

##: loadtest	Locust users against three real nodes, headless, 30 s: loadtest/out/load.html
.PHONY: loadtest
loadtest: build
	$(BIN)/python -m loadtest.run

##: pictures	pictures of the live page at work: docs/images (about 2 minutes; needs Debian's chromium)
.PHONY: pictures
pictures: build
	$(BIN)/python -m bench.pictures

# ---- trust -------------------------------------------------------------------------------------------------------

##: sim	seeds of the simulator on all cores: SEEDS=n FIRST=k [PROFILE=p] [VOTERS=3,5,7|101]; counts go on where they stopped
.PHONY: sim
sim: sim-build
	$(PYTHON) -m trust.simulate $(SIM) --seeds $(or $(SEEDS),1000) --first $(or $(FIRST),1) \
		--profile $(or $(PROFILE),all) --voters $(or $(VOTERS),3$(,)5$(,)7)

# A target directory of its own: it links no RocksDB, and its profile must not make one.
SIM := $(CACHE)/target-sim/sim/sim
, := ,
.PHONY: sim-build
sim-build: | tools
	CARGO_TARGET_DIR=$(CACHE)/target-sim cargo build --profile sim --locked -p sim

##: sim-cut	the seeds that CI runs, whether or not they are on record
.PHONY: sim-cut
sim-cut: sim-build
	$(SIM) --profile all --voters 3,5,7 --first 1 --seeds 1500 --threads $$(nproc)
	$(SIM) --profile ahead --voters 3,5 --first 1 --seeds 150 --threads $$(nproc)
	$(SIM) --profile shared --voters 3,5 --first 1 --seeds 300 --threads $$(nproc)
	$(SIM) --profile steps --voters 3,5 --first 1 --seeds 150 --threads $$(nproc)
	$(SIM) --profile blobs --voters 3,5 --first 1 --seeds 60 --threads $$(nproc)

##: mutants	every planted bug must be noticed by the simulator: [ONLY=name] [SEEDS_MAX=5000]
.PHONY: mutants
mutants: | tools
	$(PYTHON) -m mutants $(if $(ONLY),--only $(ONLY)) --seeds-max $(or $(SEEDS_MAX),5000)

##: mutants-cut	the same on the seeds of mutants/kills.toml: what CI runs
.PHONY: mutants-cut
mutants-cut: | tools
	$(PYTHON) -m mutants --replay

CARGO_FUZZ := $(CACHE)/tools/bin/cargo-fuzz
$(CARGO_FUZZ):
	env -u CARGO_TARGET_DIR cargo install --quiet --debug --locked --root $(CACHE)/tools cargo-fuzz

##: trust	every suite of docs/testing.md at its full count (many hours): interrupted, it goes on where it stopped
.PHONY: trust
trust: build-failpoints lossyfs linear-check $(CARGO_FUZZ)
	if docker info >/dev/null 2>&1; then docker/build.sh; fi
	$(MAKE) sim SEEDS=1000000
	$(MAKE) sim SEEDS=2000 VOTERS=101
	PATH="$$PATH:$(dir $(CARGO_FUZZ))" $(BIN)/python -m trust run
	$(BIN)/python -m trust report

##: trust-cut	the cut of every suite that CI runs, the mutants and the simulator
.PHONY: trust-cut
trust-cut: sim-cut mutants-cut trust-processes

##: trust-processes	the cut of the suites with real processes alone
.PHONY: trust-processes
trust-processes: build-failpoints lossyfs linear-check
	$(BIN)/python -m trust run --cut

##: docker-image	the image task-coordinator:latest (docker/build.sh; needs a Docker daemon, and root for the base)
.PHONY: docker-image
docker-image: wheel .venv/.installed
	docker/build.sh

##: docker-test	the image, docker/compose.yaml and the Kubernetes pods as containers, with faults: 3 to 5 minutes after the build
.PHONY: docker-test
docker-test: build docker-image
	$(BIN)/python -m tests.docker

##: linear-check	the checker of recorded histories (docs/history-format.md), in a target directory of its own
.PHONY: linear-check
linear-check:
	CARGO_TARGET_DIR=$(CACHE)/target-linear cargo build --release --locked -p linear
	@echo "make: $(CACHE)/target-linear/release/linear-check is ready"

# ---- upkeep ------------------------------------------------------------------------------------------------------

##: lock	writes requirements/*.txt again from what .venv holds
.PHONY: lock
lock: .venv/.installed
	$(BIN)/python requirements/lock.py

##: clean	removes what was built here; the shared cache stays
.PHONY: clean
clean:
	rm -rf dist build target .pytest_cache .mypy_cache .ruff_cache .hypothesis .benchmarks
