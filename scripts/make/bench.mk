# The figures of docs/reference/benchmarks.md.

# PROFILE=release measures an install from source, and builds sooner.
PROFILE = shipped
BUILD_BENCH = $(COMPILE) build --locked --profile $(PROFILE) --features unfenced --example bench --example bench-counters --example visits --bins
BENCH = $${CARGO_TARGET_DIR:-target}/$(PROFILE)/examples/bench

bench-tools: tools
	@scripts/install.sh wrk:wrk
	@scripts/python-env.sh && scripts/node-env.sh
	@scripts/python-env.sh target/python-bench tests/bench/objects/requirements.txt
	@! command -v micromamba >/dev/null || TOOLS=$(CURDIR)/target/node-bench scripts/conda-tool.sh nodejs=26:$(or $(BENCH_NODE),$(CURDIR)/target/node-bench/bin/node)

bench: bench-tools ## one JSON line per figure, each against a baseline of the same run; ONLY="NAME …" runs some
	$(BUILD_BENCH)
	$(BENCH) $(ONLY)

bench-release: bench-tools ## writes, live edits and idle memory beside the last release, in one run; ONLY=python or node
	$(if $(BIN),,$(COMPILE) build --locked --profile $(PROFILE) --bins)
	release=$$(CARGO="$(CARGO)" tests/bench/objects/prepare-release.sh $(LAST_RELEASE) $(PROFILE)) && \
	  BIN=$(or $(BIN),$(or $(CARGO_TARGET_DIR),target)/$(PROFILE)) $(PYTHON) tests/bench/objects/last_release.py "$$release" $(ONLY)

bench-citus: citus-folder protoc ## what a call costs on four workers, against one server; CITUS=FOLDER as above
	@scripts/install.sh wrk:wrk
	@scripts/python-env.sh && scripts/python-env.sh target/python-bench tests/bench/objects/requirements.txt
	$(if $(BIN),,$(COMPILE) build --locked --profile $(PROFILE) --bins --example bench-batches)
	BIN=$(or $(BIN),$(or $(CARGO_TARGET_DIR),target)/$(PROFILE)) $(PYTHON) tests/bench/objects/citus.py

SOCKETS ?= 18000
bench-sockets: tools python-env node-env ## what WebSockets cost three units: memory, and gaps in a rollout and after a kill; SOCKETS=18000
	$(if $(BIN),,$(COMPILE) build --locked --profile $(PROFILE) --bins)
	BIN=$(or $(BIN),$(or $(CARGO_TARGET_DIR),target)/$(PROFILE)) $(PYTHON) tests/bench/sockets/run.py $(SOCKETS)

# The bounds are shares of the times of 0.1.3.
BUILDS_BASELINE = 23515d3
bench-builds: tools python-env ## time `make example`, `pip install` and a second `make test` against 0.1.3 (3 hours); ONLY="example install test" for some
	@scripts/install.sh wrk:wrk
	$(PYTHON) tests/bench/builds.py $(BUILDS_BASELINE) $(ONLY)

test-crowd: tools ## start 600 `visits` processes at once; they must settle, and none may give up
	$(BUILD_BENCH)
	$(BENCH) test-crowd

EXECUTORS ?= 10
replay: ## place a trace's shards by load, and print one JSON line; TRACE=FILE, steady or jump; EXECUTORS=10
	@$(CARGO) run --quiet --locked --profile model --package leasehold-replay -- "$$TRACE" "$(EXECUTORS)"

.PHONY: bench-tools bench bench-release bench-citus bench-sockets bench-builds test-crowd replay
