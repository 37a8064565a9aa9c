# The scripts of tests/chaos, which break real processes under load.

# The managers' store in `make demo-ha`, `make faults` and `make faults-some`: etcd or postgres.
STORE ?= etcd
# Whether the managers of `make faults` and `make demo-outage` are witnesses: on or off. Empty: the target's default.
WITNESSES ?=
$(if $(filter-out on off,$(WITNESSES)),$(error WITNESSES must be on or off, not $(WITNESSES)))
UNIT_TOOLS = $(POSTGRES) haproxy:/usr/sbin/haproxy iproute2:ip iptables:iptables

demo: protoc python-env ## real processes killed, frozen and restarted under load; every word counted exactly
	$(call build)
	$(PYTHON) tests/chaos/words/local.py

demo-ha: tools python-env ## three managers and their store fail in turn under load; every word counted exactly; STORE=postgres (root) instead of etcd
	$(call build)
	$(PYTHON) tests/chaos/words/standbys.py --store $(STORE)

demo-secure: tools python-env ## switch on mutual TLS and tokens in that cluster, then rotate them all, under load
	$(call build)
	$(PYTHON) tests/chaos/words/secure.py

demo-edge: tools python-env ## executors behind tunnels while gateways are killed, cut off and restarted (root); SHORT=1 for a shorter cut
	$(call build)
	$(PYTHON) tests/chaos/edge.py $(if $(SHORT),--short)

demo-outage: STORE = postgres
demo-outage: tools python-env ## a database outage, bad shards, vanished machines and a Patroni failover cost only what failed (root, about 15 minutes); ROWS="NAME …" for some, SHORT=1 for a part, WITNESSES=off to compare
	@scripts/install.sh patroni:/usr/bin/patroni python3-etcd:/usr/lib/python3/dist-packages/etcd
	$(call build)
	$(PYTHON) tests/chaos/outage/demo.py --bin "$(BINARIES)" --store $(STORE) \
	  $(if $(filter off,$(WITNESSES)),--no-witnesses) $(if $(JOBS),--jobs $(JOBS)) $(if $(SHORT),short,$(ROWS))

demo-quota: protoc python-env ## four executors share a web server's limits through kills and a freeze; SHORT=1 takes 25 s
	$(call build)
	$(PYTHON) tests/chaos/quota/demo.py $(if $(SHORT),--short)

demo-day: tools python-env ## a service that loads slowly is restarted, scaled and crashed, judged by its callers; SHORT=1 for a part; SERVICE=python or node
	$(call build,--example likes)
	$(if $(filter node,$(SERVICE)),scripts/node-env.sh)
	$(PYTHON) tests/chaos/day/demo.py --service $(or $(SERVICE),rust) $(if $(SHORT),--short)

demo-library: tools python-env ## three copies of a service that holds shards, killed, frozen and restarted under load; SHORT=1 restarts only one
	$(call build,--example carts)
	$(PYTHON) tests/chaos/library/demo.py $(if $(SHORT),--short)

library-outside: tools python-env ## build examples/carts.rs in an empty project against the last commit, then kill, freeze and restart it under load
	$(BUILD)
	tests/chaos/library/outside.sh

demo-bank: $(COMPILER) python-env node-env ## three languages move money between objects through kills, freezes and lost commits; SHORT=1 takes 40 s
	@scripts/install.sh $(POSTGRES)
	$(call build,--example bank)
	$(PYTHON) tests/chaos/bank.py $(if $(SHORT),--short)

test-live: $(COMPILER) python-env node-env ## clients of live objects hear what is stored, through other turns, refusals, errors, moves, kills, freezes and lost commits, in three languages; SEED="1 2" for others, ONLY=python, node or rust, SHORT=1 for a part
	@scripts/install.sh $(POSTGRES)
	$(call build,--example live-app)
	$(PYTHON) tests/chaos/live/run.py $(SEED) --bin "$(BINARIES)" $(if $(SHORT),--short) $(if $(ONLY),--only $(ONLY))

demo-up: $(COMPILER) python-env node-env ## three units behind HAProxy: replaced, killed, hung, flooded, copied and failed over (root, 45 minutes); ROWS="NAME …" for some, SHORT=1 for one, JOBS=2 for two at once
	@scripts/install.sh $(UNIT_TOOLS)
	$(call build)
	$(PYTHON) tests/chaos/up/demo.py --bin "$(BINARIES)" $(if $(JOBS),--jobs $(JOBS)) $(if $(SHORT),short,$(ROWS))

LINK_ROWS = $(if $(SHORT),short,$(or $(ROWS),broken))
demo-links: $(COMPILER) python-env node-env ## links between units and to the database break; one group serves, and the rest steps aside (root); ROWS="NAME …" for some, SHORT=1 for one, JOBS=5 for five at once
	@scripts/install.sh $(UNIT_TOOLS)
	$(if $(SHORT)$(ROWS),,$(PYTEST) tests/selftest/test_network_faults.py)
	$(call build)
	old=$(if $(findstring rollout,$(LINK_ROWS))$(findstring intact,$(LINK_ROWS)),$(or $(OLD_BIN),$$(tests/release/upgrade/build-release.sh $(LAST_RELEASE)))) && \
	  $(PYTHON) tests/chaos/links/demo.py --bin "$(BINARIES)" --old-bin "$$old" --old-commit $(LAST_RELEASE) \
	  $(if $(JOBS),--jobs $(JOBS)) $(LINK_ROWS)

demo-links-intact: ## no unit steps aside in a rollout, a database outage, a failover, overload or packet loss, nor behind sidecars (root); takes ROWS and JOBS
	$(MAKE) --no-print-directory demo-links SHORT= ROWS="$(or $(ROWS),intact)"

TASK_ROWS = $(if $(SHORT),short,$(ROWS))
has_task_row = $(findstring $(1),$(or $(TASK_ROWS),$(1)))
demo-tasks: $(COMPILER) $(if $(SHORT),,browser) $(if $(call has_task_row,ai-sdk),target/ai-sdk/client.mjs) python-env ## an agent service streams its answers while units are replaced, killed, frozen and rolled back (root, about 20 minutes); ROWS="NAME …" for some, SHORT=1 takes a minute, JOBS=2 for two at once
	@scripts/install.sh $(UNIT_TOOLS)
	$(call build)
	$(PYTHON) tests/chaos/tasks/demo.py --bin "$(BINARIES)" $(if $(JOBS),--jobs $(JOBS)) $(TASK_ROWS)

target/ai-sdk/client.mjs: $(addprefix tests/chaos/tasks/ai-sdk/,client.mjs package.json package-lock.json)
	mkdir -p $(@D) && cp $(filter %.json,$^) clients/typescript/.npmrc $(@D)
	scripts/node-env.sh npm ci --prefix $(@D) --loglevel=error
	cp $< $@

demo-live: $(COMPILER) $(if $(SHORT),,browser) python-env node-env ## Yjs clients lose no edit through a rollout and a kill, and Chromium drives the document and the auction (root); ROWS="NAME …" for some, SHORT=1 for one, JOBS=2 for two at once
	@scripts/install.sh $(UNIT_TOOLS)
	$(call build,$(if $(SHORT),,--example auction))
	$(PYTHON) tests/chaos/documents/demo.py --bin "$(BINARIES)" $(if $(JOBS),--jobs $(JOBS)) $(if $(SHORT),short,$(ROWS))

BAD_KEY = $(PYTHON) tests/chaos/bad_key/demo.py --bin "$(BINARIES)" $(if $(JOBS),--jobs $(JOBS)) $(if $(SHORT),--short)
demo-bad-key: $(COMPILER) python-env node-env ## one key loops or crashes, in three languages; it is named and held, and 1,000 others are served (about 35 minutes); ONLY="python node-load-crash" for some, SHORT=1 takes a minute, JOBS=2 for two at once
	@scripts/install.sh $(POSTGRES)
	$(call build,--example bad-key-app)
	$(BAD_KEY) guilty $(if $(ONLY),--only $(ONLY))

demo-bad-key-innocent: $(COMPILER) python-env node-env ## no hot key is blamed for kills, pauses, blockages, a leak, an outage or a rollout (about 25 minutes); takes ONLY, SHORT and JOBS
	@scripts/install.sh $(POSTGRES)
	$(if $(SHORT),,tests/chaos/bad_key/prepare.sh)
	$(call build,--example bad-key-app)
	$(BAD_KEY) innocent $(if $(ONLY),--only $(ONLY))

demo-load: $(COMPILER) python-env node-env ## limiters, full ports, floods, crowds, a slow database and a shortage of CPU move no shard, in Python and Node.js (root, 12 minutes); SEED="1 2" for other sets, ONLY="node python+flood" for some, SHORT=1 takes a minute
	@scripts/install.sh $(UNIT_TOOLS)
	$(call build)
	$(PYTHON) tests/chaos/load/demo.py $(SEED) --bin "$(BINARIES)" $(if $(SHORT),--short) $(if $(ONLY),--only $(ONLY))

demo-fleet: $(COMPILER) python-env ## 30 units are replaced, eight at a time, and nobody steps aside (root); UNITS=6 AT_ONCE=2 for fewer, PROFILE=release builds sooner
	@scripts/install.sh $(UNIT_TOOLS)
	$(if $(BIN),,$(COMPILE) build --locked --profile $(PROFILE) --bins)
	$(PYTHON) tests/chaos/load/fleet.py --bin "$(or $(BIN),$(or $(CARGO_TARGET_DIR),target)/$(PROFILE))" \
	  $(if $(UNITS),--units $(UNITS)) $(if $(AT_ONCE),--at-once $(AT_ONCE))

# Binaries that can be made to panic have a target folder of their own, in which no script looks for a release.
PLANTED_TARGET = $(or $(CARGO_TARGET_DIR),target)/planted-panics
BUILD_PLANTED = $(COMPILE) build --locked --profile $(PROFILE) --features planted-panics --bins --target-dir "$(PLANTED_TARGET)"
demo-supervision: tools python-env ## a panic in each kind of actor, in optimised processes on SQLite, on etcd and under `up` (root); ROWS="sqlite etcd up" for some, PROFILE=release builds sooner, SHORT=1 takes a minute with debug binaries
	@scripts/install.sh $(UNIT_TOOLS)
ifeq ($(BIN)$(SHORT),)
	$(BUILD_PLANTED)
	$(PYTHON) tests/chaos/supervision/demo.py --bin "$(PLANTED_TARGET)/$(PROFILE)" $(ROWS)
else
	$(call build)
	$(PYTHON) tests/chaos/supervision/demo.py --bin "$(BINARIES)" $(if $(SHORT),--short) $(ROWS)
endif

MINUTES ?= 20
soak: $(COMPILER) python-env node-env ## the faults of demo-up and broken links, two at a time for MINUTES (20), between an upgrade and a rollback (root); SEED="1 2 3" runs three at once
	@scripts/install.sh $(UNIT_TOOLS)
	$(call build)
	old=$(or $(OLD_BIN),$$(tests/release/upgrade/build-release.sh $(LAST_RELEASE))) && \
	  $(PYTHON) tests/chaos/soak/demo.py --bin "$(BINARIES)" --old-bin "$$old" --old-commit $(LAST_RELEASE) \
	  --minutes $(MINUTES) $(if $(ROUND),--rounds "$(ROUND)") $(SEED)

# With rpc unoptimised, a flooded manager on a busy machine answers renewals too late. A release build does not.
FAST_RPC = --config profile.dev.package.leasehold-rpc.opt-level=2
faults: tools python-env ## break each part of a cluster in each way, with hosts, clocks and disks of its own; writes target/faults*.md (root, 30 minutes); WITNESSES=on or off for that part alone; STORE=postgres for the managers' cells on PostgreSQL
	$(call build,$(FAST_RPC))
ifneq ($(WITNESSES),on)
	$(PYTHON) tests/chaos/faults/matrix.py --bin "$(BINARIES)" --store $(STORE) --write
endif
ifneq ($(WITNESSES),off)
	$(PYTHON) tests/chaos/faults/matrix.py --bin "$(BINARIES)" --store $(STORE) --write --witnesses
	$(MAKE) --no-print-directory demo-outage BIN="$(BINARIES)" STORE=$(STORE) ROWS=witnesses
endif

# What CI has a minute for; FAULTS="row row/column …" runs others. On PostgreSQL, the matrix has only the managers' cells.
ifeq ($(STORE),postgres)
FAULTS ?= crash/leader freeze/leader cut-in/standby clock-rate/leader
else
FAULTS ?= crash/leader freeze/executor cut-in/executor clock-rate/executor
endif
comma := ,
empty :=
faults-some: tools python-env ## a few cells of it, in a minute; FAULTS="ROW/COLUMN …" says which; takes STORE
	$(call build)
	$(PYTHON) tests/chaos/faults/matrix.py --store $(STORE) $(if $(filter on,$(WITNESSES)),--witnesses) \
	  --only $(subst $(empty) ,$(comma),$(strip $(FAULTS)))

test-split: tools python-env ## cut off a PostgreSQL primary, the leader and an executor together; no shard may be admitted twice (root)
	$(BUILD)
	$(PYTHON) tests/chaos/faults/split.py

# Executors that `make zombie` freezes on each store.
ROUNDS ?= 200
zombie: tools ## freeze executors in mid-append, 200 times on each store, and check what callers saw; ROUNDS=20 for fewer
	$(BUILD) --example zombie
	target/debug/examples/zombie --rounds $(ROUNDS)

.PHONY: demo demo-ha demo-secure demo-edge demo-outage demo-quota demo-day demo-library library-outside demo-bank
.PHONY: demo-up demo-links demo-links-intact demo-tasks demo-live demo-supervision soak faults faults-some test-split test-live zombie
.PHONY: demo-bad-key demo-bad-key-innocent demo-load demo-fleet
