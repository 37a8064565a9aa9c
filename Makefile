# Everything a newcomer or CI runs. `make help-all` lists it.
.DEFAULT_GOAL := help
CARGO ?= cargo
# Empty: every figure. `make bench ONLY="renewal_vs_bare_tonic admission_ns"` runs some.
ONLY ?=
# Executors that `make zombie` freezes on each store.
ROUNDS ?= 200
# Which seed `make sim` shows, and how many `make sim-many` runs.
SEED ?= 0
N ?= 200
# Empty: every bug. `make model-bugs BUG=Quota` plants those with that in their name.
BUG ?=
SECONDS ?= 600
# The managers' store in `make demo-ha` and `make faults`: etcd or postgres.
STORE ?= etcd
# Whether the managers of `make faults` and `make demo-outage` are witnesses: on or off. Empty: the target's default.
WITNESSES ?=
$(if $(filter-out on off,$(WITNESSES)),$(error WITNESSES must be on or off, not $(WITNESSES)))
# Huge pages make the compiler about a tenth faster.
COMPILE = MALLOC_CONF=thp:always,metadata_thp:always $(CARGO)
# With this feature, the binaries and the tests share one build.
BUILD = $(COMPILE) build --locked --features development --bins
# BIN names a folder of binaries to use instead of building them.
BINARIES = $(or $(BIN),$(or $(CARGO_TARGET_DIR),target)/debug)
# These suites mostly wait, so several processes share their files. WORKERS=0 runs them in one.
WORKERS ?= 3
PYTEST_SHARED = target/python/bin/python -B -m pytest -q -n $(WORKERS) --dist=loadfile

.PHONY: help help-all dev demo demo-ha faults faults-some test protoc tools verify fix bench fuzz mutants model model-deep model-bugs sim sim-many sim-bugs zombie

EVERYDAY = example dev check fix test test-root setup site wheel npm
help-all: ## list every target
	@$(MAKE) --no-print-directory help LIST=all

help: ## list the everyday targets
	@awk -F ':.*## ' -v everyday="$(EVERYDAY)" -v list="$(LIST)" ' \
	  /^[a-z-]+:.*## / { line[$$1] = sprintf("  make %-20s %s", $$1, $$2); all[++count] = $$1 } \
	  END { print "Every day:"; n = split(everyday, first, " "); \
	    for (i = 1; i <= n; i++) { print line[first[i]]; delete line[first[i]] } \
	    if (list != "all") { print "\n`make help-all` adds the demos, longer checks and releases."; exit } \
	    print "\nDemos, longer checks and releases (docs/internals/testing.md):"; \
	    for (i = 1; i <= count; i++) if (all[i] in line) print line[all[i]] }' $(MAKEFILE_LIST)

.PHONY: example check setup test-root site test-site
example: $(if $(BIN),,protoc) ## run the README's service in two processes, and print what to try
	nice -n 15 scripts/python-env.sh & $(if $(BIN),true,$(COMPILE) build --locked --profile quick --bins); built=$$?; wait $$! && exit $$built
	@exec target/python/bin/python -B scripts/example.py "$(or $(BIN),$(or $(CARGO_TARGET_DIR),target)/quick)" target/example

dev: protoc ## build both binaries and run a whole cluster in this terminal, until Ctrl-C
	$(BUILD)
	$(CARGO) run --locked --features development --bin shard-manager -- dev

check: ## linters and unit tests; needs no root, installs nothing and starts no server
	@CARGO="$(CARGO)" scripts/check.sh

setup: tools ## install all that `make check` and `make test` need; apt needs root or sudo
	scripts/node-env.sh
	scripts/lint-python.sh

site: ## build the manual and the API references, with search; a broken link fails
	scripts/site.sh

test-site: ## see the site's checks find planted faults, and search it in Chromium
	scripts/site.sh --test

demo: protoc ## real processes killed, frozen and restarted under load; every word counted exactly
	tests/demos/run.sh demo

demo-ha: tools ## three managers and their store fail in turn under load; every word counted exactly; STORE=postgres (root) instead of etcd
	tests/demos/run.sh demo_ha --store $(STORE)

.PHONY: demo-edge
demo-edge: tools ## executors behind tunnels while gateways are killed, cut off and restarted (root); SHORT=1 for a shorter cut
	tests/demos/run.sh demo_edge $(if $(SHORT),--short)

.PHONY: demo-outage
demo-outage: tools ## a database outage, bad shards, vanished machines and a Patroni failover cost only what failed (root, about 15 minutes); ROWS="NAME …" for some, SHORT=1 for a part, WITNESSES=off to compare
	@scripts/install.sh patroni:/usr/bin/patroni python3-etcd:/usr/lib/python3/dist-packages/etcd
	@scripts/python-env.sh
	$(if $(BIN),,$(BUILD))
	target/python/bin/python -B tests/demos/demo_outage.py --bin "$(BINARIES)" --store $(STORE) \
	  $(if $(filter off,$(WITNESSES)),--no-witnesses) $(if $(JOBS),--jobs $(JOBS)) $(if $(SHORT),short,$(ROWS))
demo-outage: STORE = postgres

.PHONY: demo-quota
demo-quota: protoc ## four executors share a web server's limits through kills and a freeze; SHORT=1 takes 25 s
	tests/demos/run.sh demo_quota $(if $(SHORT),--short)

.PHONY: test-quota-examples
test-quota-examples: tools ## the three examples of docs/quotas.md through a rolling restart of every process; part of `make test`
	$(CARGO) nextest run --locked --workspace --test process quota_examples::

.PHONY: demo-secure
demo-secure: tools ## switch on mutual TLS and tokens in that cluster, then rotate them all, under load
	tests/demos/run.sh demo_secure

.PHONY: demo-day demo-library library-outside
demo-day: tools ## a service that loads slowly is restarted, scaled and crashed, judged by its callers; SHORT=1 for a part; SERVICE=python or node
	$(BUILD) --example likes
	$(if $(filter python node,$(SERVICE)),scripts/$(SERVICE)-env.sh)
	python3 -B tests/demos/demo_day.py --service $(or $(SERVICE),rust) $(if $(SHORT),--short)

demo-library: tools ## three copies of a service that holds shards, killed, frozen and restarted under load; SHORT=1 restarts only one
	$(BUILD) --example carts
	python3 -B tests/demos/demo_library.py $(if $(SHORT),--short)

library-outside: tools ## build examples/carts.rs in an empty project against the last commit, then kill, freeze and restart it under load
	$(BUILD)
	tests/demos/library_outside.sh

# With rpc unoptimised, a flooded manager on a busy machine answers renewals too late. A release build does not.
FAST_RPC = --config profile.dev.package.leasehold-rpc.opt-level=2
faults: tools ## break each part of a cluster in each way, with hosts, clocks and disks of its own; writes target/faults*.md (root, 30 minutes); WITNESSES=on or off for that part alone; STORE=postgres for the managers' cells on PostgreSQL
	$(if $(BIN),,$(BUILD) $(FAST_RPC))
ifneq ($(WITNESSES),on)
	python3 -B tests/faults/faults.py --bin "$(BINARIES)" --store $(STORE) --write
endif
ifneq ($(WITNESSES),off)
	python3 -B tests/faults/faults.py --bin "$(BINARIES)" --store $(STORE) --write --witnesses
	$(MAKE) --no-print-directory demo-outage BIN="$(BINARIES)" STORE=$(STORE) ROWS=witnesses
endif

.PHONY: test-split
test-split: tools ## cut off a PostgreSQL primary, the leader and an executor together; no shard may be admitted twice (root)
	$(BUILD)
	python3 -B tests/faults/split.py

# What CI has a minute for; FAULTS="row row/column …" runs others.
FAULTS ?= crash/leader freeze/executor cut-in/executor clock-rate/executor
comma := ,
empty :=
faults-some: tools ## a few cells of it, in a minute; FAULTS="ROW/COLUMN …" says which
	$(BUILD)
	python3 -B tests/faults/faults.py $(if $(filter on,$(WITNESSES)),--witnesses) --only $(subst $(empty) ,$(comma),$(strip $(FAULTS)))

# etcd's client is generated when it is built.
protoc:
	@scripts/install.sh protobuf-compiler:protoc libprotobuf-dev:/usr/include/google/protobuf/empty.proto

test: tools verify ## install what is missing, then run the linters and every test that needs no root

# They make network namespaces, filter packets or mount small disks.
ROOT_TESTS = binary(namespaces) | test(/::as_root_/)
test-root: tools ## the tests that need root: cut networks and full disks
	@[ "$$(id -u)" = 0 ] || { echo "make test-root needs root; see CONTRIBUTING.md" >&2; exit 77; }
	$(CARGO) nextest run --locked --workspace --tests -E '$(ROOT_TESTS)'

# Only what is missing is installed. apt and cargo are asked for nothing else.
tools: protoc
	@scripts/install.sh curl:curl ca-certificates:/etc/ssl/certs/ca-certificates.crt etcd-server:etcd etcd-client:etcdctl \
	  postgresql-15:/usr/lib/postgresql/15/bin/initdb pgbouncer:/usr/sbin/pgbouncer \
	  redis-server:redis-server redis-tools:redis-cli iproute2:ip iptables:iptables nginx-light:/usr/sbin/nginx \
	  systemd:systemd-analyze docker-compose:docker-compose xz-utils:xz
	@$(CARGO) nextest --version >/dev/null 2>&1 || $(CARGO) install cargo-nextest --locked

# Three suites run at once, because each often waits. nextest comes last, so that its summary closes the output.
verify: lint build-tests ## `make test` without its first step, which installs the servers
	$(MAKE) --no-print-directory --jobs=3 --output-sync test-services test-packages
	$(CARGO) nextest run --locked --workspace --tests -E 'not ($(ROOT_TESTS))'

.PHONY: test-services test-packages test-rustdoc
# These suites take their ports from one range, so they run in turn.
test-services: SHORT = 1
test-services:
	for suite in test-clients test-objects test-up test-partitions; do \
	  $(MAKE) --no-print-directory $$suite SHORT=$(SHORT) || exit; done

test-packages: test-node test-python test-rustdoc

test-rustdoc: protoc
	$(CARGO) test --locked --workspace --doc --quiet

.PHONY: test-compat build-tests lint lint-rust licenses notices doc
test-compat: tools ## open the stores and run the programs of earlier releases; most of it is part of `make test`
	$(CARGO) nextest run --locked --workspace --test process compat::
	@scripts/python-env.sh && scripts/node-env.sh
	target/python/bin/python -B -m pytest -q tests/clients/test_released.py
	target/python/bin/python -B -m pytest -q tests/objects/test_released_rows.py
	target/python/bin/python -B -m pytest -q tests/up/test_released_calls.py tests/up/test_released_tasks.py

# build-tests leaves the binaries in target/debug. BIN names another folder.
.PHONY: test-clients
test-clients: $(if $(BIN),,build-tests) ## drive the Python and TypeScript packages against real holders; SHORT=1 is part of `make test`
	@scripts/python-env.sh && scripts/node-env.sh
	$(PYTEST_SHARED) tests/clients $(if $(SHORT),-m short)

.PHONY: test-objects demo-bank
POSTGRES = postgresql-15:/usr/lib/postgresql/15/bin/initdb
test-objects: $(if $(BIN),,protoc) $(if $(SHORT),,browser) ## one suite drives objects in Python, Node.js and Rust, on PostgreSQL and SQLite; SHORT=1 is part of `make test`
	@scripts/install.sh $(POSTGRES) && scripts/python-env.sh && scripts/node-env.sh
	$(if $(BIN),,$(BUILD) --example objects-app --example likes)
	target/python/bin/python -B -m pytest -q tests/selftest/test_teardown.py
	$(PYTEST_SHARED) tests/objects $(if $(SHORT),-m short)

demo-bank: $(if $(BIN),,protoc) ## three languages move money between objects through kills, freezes and lost commits; SHORT=1 takes 40 s
	@scripts/install.sh $(POSTGRES) && scripts/python-env.sh && scripts/node-env.sh
	$(if $(BIN),,$(BUILD) --example bank)
	target/python/bin/python -B tests/demos/demo_bank.py $(if $(SHORT),--short)

.PHONY: test-up demo-up soak
test-up: $(if $(BIN),,protoc) ## `up` and `dev` with real applications (root); SHORT=1 needs no root, and is part of `make test`
	@scripts/install.sh $(POSTGRES) pgbouncer:/usr/sbin/pgbouncer iproute2:ip $(if $(SHORT),,faketime:faketime haproxy:/usr/sbin/haproxy prometheus:prometheus) && scripts/python-env.sh && scripts/node-env.sh
	$(if $(BIN),,$(BUILD) $(if $(SHORT),,--example visits-up --example up-crowd --example hanging-app --example up-job --example up-worker --example bank --example counter))
	$(PYTEST_SHARED) tests/up $(if $(SHORT),-m short)

demo-up: $(if $(BIN),,protoc) ## three units behind HAProxy: replaced, killed, hung, flooded, copied and failed over (root, 45 minutes); ROWS="NAME …" for some, SHORT=1 for one, JOBS=2 for two at once
	@scripts/install.sh $(POSTGRES) haproxy:/usr/sbin/haproxy iproute2:ip iptables:iptables && scripts/python-env.sh && scripts/node-env.sh
	$(if $(BIN),,$(BUILD))
	target/python/bin/python -B tests/demos/demo_up.py --bin "$(BINARIES)" $(if $(JOBS),--jobs $(JOBS)) $(if $(SHORT),short,$(ROWS))

.PHONY: demo-links demo-links-intact
LINK_ROWS = $(if $(SHORT),short,$(or $(ROWS),broken))
demo-links: $(if $(BIN),,protoc) ## links between units and to the database break; one group serves, and the rest steps aside (root); ROWS="NAME …" for some, SHORT=1 for one, JOBS=5 for five at once
	@scripts/install.sh $(POSTGRES) haproxy:/usr/sbin/haproxy iproute2:ip iptables:iptables && scripts/python-env.sh && scripts/node-env.sh
	$(if $(BIN),,$(BUILD))
	old=$(if $(findstring rollout,$(LINK_ROWS))$(findstring intact,$(LINK_ROWS)),$(or $(OLD_BIN),$$(tests/upgrade/build-release.sh $(LAST_RELEASE)))) && \
	  target/python/bin/python -B tests/demos/demo_links.py --bin "$(BINARIES)" --old-bin "$$old" --old-commit $(LAST_RELEASE) \
	  $(if $(JOBS),--jobs $(JOBS)) $(LINK_ROWS)

demo-links-intact: ## no unit steps aside in a rollout, a database outage, a failover or overload (root); takes ROWS and JOBS
	$(MAKE) --no-print-directory demo-links SHORT= ROWS="$(or $(ROWS),intact)"

.PHONY: demo-tasks
# The last release without tasks. OLD_BIN names a folder with its binaries.
BEFORE_TASKS = 23515d3
# The last one without outputs. BEFORE_OUTPUTS_BIN names a folder with its binaries.
BEFORE_OUTPUTS = 6d41bc3
TASK_ROWS = $(if $(SHORT),short,$(ROWS))
has_task_row = $(findstring $(1),$(or $(TASK_ROWS),$(1)))
demo-tasks: $(if $(BIN),,protoc) $(if $(SHORT),,browser) $(if $(call has_task_row,ai-sdk),target/ai-sdk/client.mjs) ## an agent service streams its answers while units are replaced, killed, frozen and rolled back (root, about 20 minutes); ROWS="NAME …" for some, SHORT=1 takes a minute, JOBS=2 for two at once
	@scripts/install.sh $(POSTGRES) haproxy:/usr/sbin/haproxy iproute2:ip iptables:iptables && scripts/python-env.sh
	$(if $(BIN),,$(BUILD))
	old=$(if $(call has_task_row,old-release),$(or $(OLD_BIN),$$(tests/upgrade/build-release.sh $(BEFORE_TASKS)))) && \
	  before_outputs=$(if $(call has_task_row,before-outputs),$(or $(BEFORE_OUTPUTS_BIN),$$(tests/upgrade/build-release.sh $(BEFORE_OUTPUTS)))) && \
	  target/python/bin/python -B tests/demos/demo_tasks.py --bin "$(BINARIES)" --old-bin "$$old" --old-commit $(BEFORE_TASKS) \
	    --before-outputs-bin "$$before_outputs" --before-outputs-commit $(BEFORE_OUTPUTS) $(if $(JOBS),--jobs $(JOBS)) $(TASK_ROWS)

target/ai-sdk/client.mjs: $(addprefix tests/demos/ai-sdk/,client.mjs package.json package-lock.json)
	mkdir -p $(@D) && cp $(filter %.json,$^) clients/typescript/.npmrc $(@D)
	scripts/node-env.sh npm ci --prefix $(@D) --loglevel=error
	cp $< $@

.PHONY: test-partitions citus-folder test-citus bench-citus
test-partitions: $(if $(BIN),,protoc) ## objects in partitions, and their conversion, on plain PostgreSQL; SHORT=1 is part of `make test`
	@scripts/install.sh $(POSTGRES) $(if $(SHORT),,time:/usr/bin/time) && scripts/python-env.sh
	$(if $(BIN),,$(BUILD))
	$(PYTEST_SHARED) tests/partitions $(if $(SHORT),-m short)
	$(if $(SHORT),,$(PYTEST_SHARED) tests/objects/test_released_rows.py -k partitions)
	$(if $(SHORT),,$(PYTEST_SHARED) tests/up/test_released_calls.py -k partitions)

citus-folder:
	@[ -n "$(CITUS)" ] && [ -f "$$("$(CITUS)/bin/pg_config" --sharedir)/extension/citus.control" ] || \
	  { echo "CITUS must name the folder of a PostgreSQL installation that has bin/pg_config and the extension citus" >&2; exit 64; }

test-citus: citus-folder tools build-tests test-partitions ## the same on Citus, also through its commands, copies and failures of its nodes; CITUS=FOLDER names its installation
	target/python/bin/python -B -m pytest -q tests/partitions/citus_*.py

bench-citus: citus-folder protoc ## what a call costs on four workers, against one server; CITUS=FOLDER as above
	@scripts/install.sh wrk:wrk
	@scripts/python-env.sh && scripts/python-env.sh target/python-bench tests/bench/objects/requirements.txt
	$(if $(BIN),,$(COMPILE) build --locked --profile $(PROFILE) --bins --example bench-batches)
	BIN=$(or $(BIN),$(or $(CARGO_TARGET_DIR),target)/$(PROFILE)) target/python/bin/python -B tests/bench/objects/citus.py

.PHONY: test-task-crowds test-pacing
test-task-crowds: ## no task fails in seeded crowds, stops, moves and outages, in three languages; SEED="1 2" for others; part of `make test-up`
	CROWD_SEEDS="$(SEED)" PYTEST_ADDOPTS="-k test_task_crowds" $(MAKE) --no-print-directory test-up WORKERS=0

test-pacing: ## paced tasks, messages and alarms lose no item and no cancellation; part of `make test`
	@scripts/python-env.sh
	target/python/bin/python -B -m pytest --quiet clients/python/tests/test_pacing.py
	$(NODE_TEST) clients/typescript/build/test/objects-pacing.test.js

.PHONY: test-sessions
test-sessions: ## units on a role with few connections: under load, and replaced with a surge; part of `make test-up`
	PYTEST_ADDOPTS="-k test_sessions" $(MAKE) --no-print-directory test-up WORKERS=0

MINUTES ?= 20
soak: $(if $(BIN),,protoc) ## the faults of demo-up and broken links, two at a time for MINUTES (20), between an upgrade and a rollback (root); SEED="1 2 3" runs three at once
	@scripts/install.sh $(POSTGRES) haproxy:/usr/sbin/haproxy iproute2:ip iptables:iptables && scripts/python-env.sh && scripts/node-env.sh
	$(if $(BIN),,$(BUILD))
	old=$(or $(OLD_BIN),$$(tests/upgrade/build-release.sh $(LAST_RELEASE))) && \
	  target/python/bin/python -B tests/demos/soak.py --bin "$(BINARIES)" --old-bin "$$old" --old-commit $(LAST_RELEASE) \
	  --minutes $(MINUTES) $(if $(ROUND),--rounds "$(ROUND)") $(SEED)

.PHONY: test-apps test-retries
test-retries: tools ## `may_have_run: false` is never wrong, for any kind of call under random faults; part of `make test`
	$(CARGO) nextest run --locked --workspace --lib may_have_run_false_is_never_wrong

test-apps: ## Hocuspocus, Socket.IO and an MCP server behind the gateway, restarted, killed and frozen; SHORT=1 for a part
	$(if $(BIN),,$(MAKE) --no-print-directory protoc && $(BUILD))
	tests/apps/prepare.sh
	target/apps/python/bin/python -B -m pytest -q tests/apps $(if $(SHORT),-m short)

.PHONY: api test-api test-upgrade
# The last release, 0.1.4. 23515d3 is 0.1.3, ef044e5 is 0.1.2, b1b0871 is 0.1.1, and b796a97 is 0.1.0.
LAST_RELEASE = 6d41bc3
api: protoc ## rewrite the lists of the public API in api/
	CARGO="$(CARGO)" scripts/api.sh write

test-api: protoc ## fail if those lists are out of date, or if the API breaks against the last release
	CARGO="$(CARGO)" scripts/api.sh test $(LAST_RELEASE)

UPGRADE_FROM = $(LAST_RELEASE)
test-upgrade: tools ## build an earlier release from git, upgrade its running clusters and switch witnesses on and off, under load; no caller may see an error
	tests/upgrade/build-release.sh $(UPGRADE_FROM)
	$(BUILD) --example carts
	python3 -B tests/upgrade/upgrade.py --old "$$(tests/upgrade/build-release.sh $(UPGRADE_FROM))"

.PHONY: test-upgrade-objects
# The last release without methods, entries and messages. OLD_BIN names a folder with its binaries.
BEFORE_CALLS = ef044e5
test-upgrade-objects: $(if $(BIN),,protoc) ## executors of 0.1.2 serve objects beside new ones and after a rollback; nothing stored may be lost
	@scripts/install.sh $(POSTGRES) && scripts/python-env.sh && scripts/node-env.sh
	$(if $(BIN),,$(BUILD) --example objects-app)
	old=$(or $(OLD_BIN),$$(tests/upgrade/build-release.sh $(BEFORE_CALLS))) && OLD_BIN="$$old" OLD_COMMIT=$(BEFORE_CALLS) \
	  target/python/bin/python -B -m pytest -q tests/objects/beside_old_release.py

build-tests: protoc
	$(COMPILE) test --locked --workspace --tests --no-run

lint: lint-node lint-rust ## formatting, clippy, ruff and mypy
	scripts/lint-python.sh

lint-rust: protoc
	$(CARGO) fmt --all --check
	@missing=$$(grep -vxFf model/clippy.toml clippy.toml); [ -z "$$missing" ] || \
	  { echo "model/clippy.toml must repeat the root's: $$missing" >&2; exit 1; }
	$(COMPILE) clippy --locked --workspace --all-targets -- -D warnings

# The other checks all have the feature `development`.
.PHONY: check-shipped
check-shipped: protoc ## see that the binaries compile without warnings with the features of a release
	$(COMPILE) clippy --locked --bins -- -D warnings

licenses: ## check the licences and sources of all dependencies, and their notices; installs cargo-deny and cargo-about
	@$(CARGO) deny --version >/dev/null 2>&1 || $(CARGO) install cargo-deny --locked
	$(CARGO) deny --locked --workspace check licenses bans sources
	CARGO="$(CARGO)" scripts/notices.sh --check

notices: ## rewrite THIRD-PARTY-NOTICES.txt after a change of dependencies; installs cargo-about
	CARGO="$(CARGO)" scripts/notices.sh

doc: protoc ## build the API documentation; a broken link fails
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --no-deps

fix: ## format, apply clippy's suggestions, rewrite samples and the configuration reference
	$(CARGO) fmt --all
	$(CARGO) clippy --fix --allow-dirty --allow-staged --workspace --all-targets
	$(CARGO) run -p leasehold-config --example write_samples

# What `make release` ships. PROFILE=release measures an install from source, and builds sooner.
PROFILE = shipped
BUILD_BENCH = $(COMPILE) build --locked --profile $(PROFILE) --features unfenced --example bench --example bench-counters --example visits --bins
BENCH = $${CARGO_TARGET_DIR:-target}/$(PROFILE)/examples/bench
bench: tools ## one JSON line per figure, each against a baseline of the same run; ONLY="NAME …" runs some
	@scripts/install.sh wrk:wrk
	@scripts/python-env.sh && scripts/node-env.sh
	@scripts/python-env.sh target/python-bench tests/bench/objects/requirements.txt
	@! command -v micromamba >/dev/null || TOOLS=$(CURDIR)/target/node-bench scripts/conda-tool.sh nodejs=26:$(or $(BENCH_NODE),$(CURDIR)/target/node-bench/bin/node)
	$(BUILD_BENCH)
	$(BENCH) $(ONLY)

.PHONY: bench-builds
# The bounds are shares of the times of 0.1.3.
BUILDS_BASELINE = 23515d3
bench-builds: tools ## time `make example`, `pip install` and a second `make test` against 0.1.3 (3 hours); ONLY="example install test" for some
	@scripts/install.sh wrk:wrk
	@scripts/python-env.sh
	python3 -B tests/bench/builds.py $(BUILDS_BASELINE) $(ONLY)

.PHONY: test-crowd
test-crowd: tools ## start 600 `visits` processes at once; they must settle, and none may give up
	$(BUILD_BENCH)
	$(BENCH) test-crowd

# Each target for SECONDS; new inputs are kept in target/corpus, those worth keeping are copied to fuzz/corpus by hand, where `make test` plays them.
fuzz: protoc ## feed every decoder, the configuration and the agent types with bytes for SECONDS each (600); ONLY=holder for one
	@$(CARGO) fuzz --version >/dev/null 2>&1 || $(CARGO) install cargo-fuzz --locked
	@for target in $(or $(ONLY),$$(ls fuzz/corpus)); do \
	  mkdir -p target/corpus/$$target; echo "$$target: $(SECONDS) s"; \
	  $(CARGO) fuzz run --sanitizer none --target-dir target/fuzz $$target target/corpus/$$target fuzz/corpus/$$target -- \
	    -max_total_time=$(SECONDS) -max_len=4096 -timeout=10 -print_final_stats=1 -verbosity=0 || exit 1; \
	done

zombie: tools ## freeze executors in mid-append, 200 times on each store, and check what callers saw; ROUNDS=20 for fewer
	$(BUILD) --example zombie
	target/debug/examples/zombie --rounds $(ROUNDS)

.PHONY: protos
protos: ## regenerate rpc/src/wire/leasehold.v1.rs after a change to rpc/proto
	WRITE_GENERATED=1 $(CARGO) test --package leasehold-codegen

mutants: tools ## break the deciding code one expression at a time; every survivor is a missing test; PACKAGE=model, actors, agents or persistence for one
	@$(CARGO) mutants --version >/dev/null 2>&1 || $(CARGO) install cargo-mutants --locked
	scripts/mutants.sh $(PACKAGE)

MODEL = $(CARGO) run --locked --profile model --package leasehold-model-check

model: ## explore the protocol with a model checker: over a million states; fails if an invariant breaks or if not everything was reached; ONLY=WORD for some scenarios
	@$(MODEL) -- bound $(if $(ONLY),"$(ONLY)")

model-deep: ## the same, over ten million states (half an hour on two processors, 3 GB)
	@$(MODEL) -- deep

model-bugs: ## plant known bugs in a copy of the tree, and see the model checker find each; BUG=NAME for some
	@tests/bugs/run.sh $(MODEL) -- bugs $(BUG)

.PHONY: replay
EXECUTORS ?= 10
replay: ## place a trace's shards by load, and print one JSON line; TRACE=FILE, steady or jump; EXECUTORS=10
	@$(CARGO) run --quiet --locked --profile model --package leasehold-replay -- "$$TRACE" "$(EXECUTORS)"

SIMULATE = $(CARGO) run --locked --profile sim --package leasehold-simulation

sim: protoc ## simulate one seed and print its trace; SEED=N says which
	@$(SIMULATE) -- seed $(SEED)

sim-many: protoc ## simulate N seeds (200; fewer than 150 do not reach everything that must be), two at a time on two processors; fails if an invariant does
	@$(SIMULATE) -- many $(N)

.PHONY: sim-witnesses
sim-witnesses: protoc ## simulate only N seeds with witnesses
	@$(SIMULATE) -- many $(N) --from 1000000 --incomplete

sim-bugs: protoc ## plant known bugs in a copy of the tree, and see the simulation find each; BUG=NAME for some
	@tests/bugs/run.sh $(SIMULATE) -- bugs --only "$(BUG)"

.PHONY: test-calls calls-bugs
test-calls: ## calls, messages, timers and tasks under random faults, with and without partitions; N seeds from SEED on
	CALLS_SEED=$(SEED) CALLS_SEEDS=$(N) $(CARGO) test --locked --package leasehold-objects --lib -- hold_under_random_faults d3_

calls-bugs: ## plant known bugs in a copy of the tree, and see that test find each; BUG=NAME for some
	@CARGO="$(CARGO)" tests/bugs/run.sh tests/bugs/calls.sh "$(BUG)"

# Packages and their checks. BIN_AMD64 and BIN_ARM64 name folders of binaries to use instead of building them.
.PHONY: package image manifests test-package test-manual test-image test-chart test-crates test-alerts
WITH_TOOLS = PATH="$(CURDIR)/target/tools/bin:$$PATH"
# In namespaces of its own, a check can use the manual's addresses and reaches nothing else.
ISOLATED = $(WITH_TOOLS) unshare --net --mount /usr/bin/python3 -B
CONTAINERS = podman:podman runc:runc netavark:/usr/lib/podman/netavark aardvark-dns:/usr/lib/podman/aardvark-dns \
  iproute2:ip iptables:iptables curl:curl
YAML = python3-yaml:/usr/lib/python3/dist-packages/yaml

.PHONY: release test-release test-workflows test-kubernetes
release: ## build every artefact for amd64 and arm64 into one folder, with checksums; publishes nothing
	scripts/release.sh

test-release: ## try what `make release` has built, outside the checkout
	tests/release/artefacts.sh

test-workflows: ## check the hosted workflows with actionlint
	tests/release/workflows.sh

test-kubernetes: ## the manual's steps, rollouts and lost pods on a real kubelet, judged by callers (root); ONLY=units for `up`
	tests/kubernetes/run.sh

package: protoc ## build the Debian package in target/dist; ARCH=arm64 for another architecture
	scripts/package.sh $(ARCH)

image: protoc ## build container images for amd64 and arm64 in target/dist; ARCH=amd64 for one
	scripts/image.sh $(ARCH)

manifests: ## render deploy/kubernetes from the Helm chart
	@scripts/conda-tool.sh kubernetes-helm:helm
	$(WITH_TOOLS) scripts/manifests.sh

# A minimal Debian system with the programs that the manual uses.
target/release-tests/debian:
	@scripts/install.sh mmdebstrap:mmdebstrap
	rm -rf $@.new && mkdir -p $@.new
	mmdebstrap --variant=essential --include=systemd,dbus,passwd,curl,etcd-server,etcd-client,postgresql,python3-venv \
	  --include=python3-grpcio,python3-protobuf,protobuf-compiler-grpc,python3-xxhash bookworm $@.new
	mv $@.new $@

test-package: package target/release-tests/debian ## install, start and remove the package on a fresh Debian (root)
	@scripts/install.sh $(CONTAINERS)
	$(ISOLATED) tests/release/package.py

# What the manual's service installs beside our wheel, for Debian's Python.
target/release-tests/wheels: clients/python/requirements-dev.txt
	@scripts/python-env.sh
	rm -rf $@ $@.new
	target/python/bin/python -m pip download --quiet --disable-pip-version-check --only-binary=:all: \
	  --python-version=3.11 --constraint $< --dest $@.new fastapi uvicorn xxhash
	mv $@.new $@

test-manual: package wheel target/release-tests/debian target/release-tests/wheels ## run the manual's commands on fresh Debian machines (root); ONLY=units for `dev` and `up`
	@scripts/install.sh $(CONTAINERS)
	@scripts/conda-tool.sh grpcurl:grpcurl
	$(ISOLATED) tests/release/manual.py $(ONLY)

UNITS_ONLY = $(filter units,$(ONLY))
test-image: $(if $(UNITS_ONLY),,image) wheel target/release-tests/debian target/release-tests/wheels ## run our image, and a service's own with `up`, under Compose (root); ONLY=units for the latter
	@scripts/install.sh $(CONTAINERS) qemu-user-static:qemu-aarch64-static haproxy:/usr/sbin/haproxy
	@scripts/conda-tool.sh docker-compose:$(CURDIR)/target/tools/bin/docker-compose
	$(if $(UNITS_ONLY),,$(ISOLATED) tests/release/image.py $(or $(ARCH),amd64 arm64))
	$(ISOLATED) tests/release/image_units.py

test-chart: ## validate the Helm chart and the plain manifests against a real API server (root)
	@scripts/install.sh $(YAML) etcd-server:etcd openssl:openssl iproute2:ip
	@scripts/conda-tool.sh kubernetes-helm:helm kubernetes-server:kube-apiserver kubernetes-client:$(CURDIR)/target/tools/bin/kubectl
	$(ISOLATED) tests/release/chart.py

# Cargo keeps the unpacked crates and their builds by version, so a second run would check against those of the first.
test-crates: protoc ## pack every crate, and build each from its package alone
	rm -rf "$${CARGO_HOME:-$$HOME/.cargo}"/registry/src/-*/leasehold-* "$${CARGO_TARGET_DIR:-target}"/debug/.fingerprint/leasehold-*
	$(CARGO) package --locked --workspace

test-alerts: ## check and test the alert rules, and parse the dashboard's queries
	@scripts/install.sh prometheus:promtool iproute2:ip
	$(ISOLATED) tests/release/alerts.py

.PHONY: page-tools test-page screenshots
# BIN names a folder with the binaries and examples/page-hosts, to use instead of building them.
page-tools: $(if $(BIN),,protoc) browser
	@scripts/install.sh etcd-server:etcd $(POSTGRES)
	$(if $(BIN),,$(BUILD) --example page-hosts)

test-page: page-tools ## drive the operator's page in Chromium against real clusters (a quiet machine)
	@scripts/python-env.sh
	target/python/bin/python -B -m pytest -q tests/up/test_page.py
	$(NODE_TEST) --test-concurrency=1 tests/page/objects.test.mjs tests/page/page.test.mjs

screenshots: page-tools ## take the pictures of the page in docs/images; ONLY="objects good load bad" for some
	scripts/node-env.sh node tests/page/screenshots.mjs $(ONLY)

# The TypeScript package. BIN names a folder of binaries to use instead of building them.
.PHONY: lint-node test-node test-node-cluster test-node-bursts test-node-dev npm test-npm test-rooms test-chat
NODE_TEST = scripts/node-env.sh node --test --test-reporter=spec
lint-node: ## tsc and Biome on the TypeScript package, its examples and its tests; part of `make lint`
	scripts/lint-node.sh

test-node: ## the unit tests of the TypeScript package; part of `make test`
	@scripts/node-env.sh
	$(NODE_TEST) --test-timeout=120000 clients/typescript/build/test/*.test.js

test-node-cluster: $(if $(BIN),,build-tests) ## the TypeScript package in a cluster: uploads through moves, a frozen holder, bundles, the examples of objects, a worker
	$(NODE_TEST) clients/typescript/e2e/cluster.test.mjs clients/typescript/e2e/objects.test.mjs clients/typescript/e2e/calls.test.mjs

test-node-bursts: $(if $(BIN),,build-tests) ## a TypeScript executor answers calls under 2,000 timers that block (3 minutes)
	$(NODE_TEST) clients/typescript/e2e/bursts.test.mjs

test-node-dev: $(if $(BIN),,build-tests) ## TypeScript under `dev -- COMMAND`: the chat, a worker, and a breakpoint of 8 s
	$(NODE_TEST) clients/typescript/e2e/dev.test.mjs

npm: ## pack the TypeScript package with both binaries into target/dist
	scripts/npm-pack.sh

test-npm: npm ## install that package outside the checkout, run the manual's service with one command, and kill one executor
	$(NODE_TEST) clients/typescript/e2e/npm.test.mjs

.PHONY: browser chat-tools
browser:
	@scripts/install.sh chromium:chromium && scripts/node-env.sh
	@[ -d target/page/node_modules ] || scripts/node-env.sh npm install --prefix target/page --ignore-scripts --no-audit --no-fund playwright-core@1.66.1

chat-tools: browser
	@scripts/install.sh $(POSTGRES)
	$(if $(BIN),,$(MAKE) --no-print-directory protoc && $(BUILD))

test-rooms: chat-tools ## two tabs in Chromium chat through the gateway while every copy is restarted or killed
	$(NODE_TEST) clients/typescript/e2e/rooms.test.mjs

test-chat: chat-tools ## nine tabs in Chromium chat through nginx, with no gateway, while executors stop, die and join
	@scripts/install.sh nginx-light:/usr/sbin/nginx
	$(NODE_TEST) clients/typescript/e2e/chat.test.mjs

# The Python package. BIN names a folder of binaries to use instead of building them.
.PHONY: test-python test-python-newest wheel test-wheel
test-python: ## the unit tests of the Python package; part of `make test`
	@scripts/python-env.sh
	target/python/bin/python -B -m pytest --quiet clients/python
	target/python/bin/python -B -m pytest --quiet tests/selftest/test_rules.py tests/selftest/test_ledger_judge.py

test-python-newest: ## the same on Python 3.14, which micromamba fetches if it is missing; ONLY=WORD for some
	@TOOLS=$(CURDIR)/target/python3.14 scripts/conda-tool.sh python=3.14:python3.14
	@PATH="$(CURDIR)/target/python3.14/bin:$$PATH" python3.14 -m venv --without-pip target/python-newest-base
	@PATH="$(CURDIR)/target/python-newest-base/bin:$$PATH" scripts/python-env.sh target/python-newest
	target/python-newest/bin/python -B -m pytest --quiet clients/python $(if $(ONLY),-k '$(ONLY)')

wheel: $(if $(BIN),,protoc) ## build the Python wheel with both binaries in target/dist
	CARGO="$(CARGO)" scripts/wheel.sh "$(BIN)"

test-wheel: wheel ## install that wheel outside the checkout, run the manual's service by one command, and kill an executor
	python3 -B tests/release/wheel_check.py
