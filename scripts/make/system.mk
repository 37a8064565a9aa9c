# The suites of tests/system.

# With SHORT=1, a suite runs only these tests, as `make test` does.
QUICK = -m "not (slow or root or citus or psql)"
OBJECT_EXAMPLES = --example objects-app --example likes
UP_EXAMPLES = $(addprefix --example ,visits-up first-service up-bursts up-crowd up-steps hanging-app up-job up-worker live-app bad-key-app bank counter auction)
NGINX = nginx-light:/usr/sbin/nginx
SLOW_TOOLS = bindfs:bindfs faketime:faketime haproxy:/usr/sbin/haproxy prometheus:prometheus

build-examples: $(COMPILER)
	$(call build,$(OBJECT_EXAMPLES) $(UP_EXAMPLES))

test-services: $(COMPILER) python-env node-env
	@scripts/install.sh $(POSTGRES) pgbouncer:/usr/sbin/pgbouncer iproute2:ip $(NGINX)
	$(call build,$(OBJECT_EXAMPLES))
	$(PYTEST_SHARED) tests/selftest/test_teardown.py tests/system $(QUICK)

SHARE ?= 24
SHARE_SEED ?= $(shell git rev-parse --short=12 HEAD)
test-share: build-examples browser python-env node-env ## SHARE (24) of the tests that are slow or need root, chosen by SHARE_SEED (the commit)
	@scripts/install.sh $(POSTGRES) pgbouncer:/usr/sbin/pgbouncer iproute2:ip iptables:iptables time:/usr/bin/time $(NGINX) $(SLOW_TOOLS)
	@trap 'echo "To repeat these tests: make test-share SHARE=$(SHARE) SHARE_SEED=$(SHARE_SEED)"' EXIT; \
	  $(PYTEST_SHARED) tests/system -m "(slow or root) and not citus" --share=$(SHARE) --share-seed=$(SHARE_SEED)

test-clients: $(COMPILER) python-env node-env ## drive the Python and TypeScript packages against real holders; SHORT=1 is part of `make test`
	$(call build)
	$(PYTEST_SHARED) tests/system/clients $(if $(SHORT),$(QUICK))

test-objects: $(COMPILER) $(if $(SHORT),,browser) python-env node-env ## one suite drives objects in Python, Node.js and Rust, on PostgreSQL and SQLite; SHORT=1 is part of `make test`
	@scripts/install.sh $(POSTGRES)
	$(call build,$(OBJECT_EXAMPLES))
	$(PYTEST_SHARED) tests/system/objects $(if $(SHORT),$(QUICK))

READ_SEEDS ?= 0 1 2 3 4 5 6 7 8 9
test-read-order: $(COMPILER) python-env node-env ## no read lacks a commit that was seen, with delayed answers of the database, in three languages; READ_SEEDS="10 11" for others; seed 0 is part of `make test`
	@scripts/install.sh $(POSTGRES)
	$(call build,--example objects-app)
	READ_SEEDS="$(READ_SEEDS)" $(PYTEST) tests/system/objects/test_read_order.py

test-up: $(COMPILER) python-env node-env ## `up` and `dev` with real applications (root); SHORT=1 needs no root, and is part of `make test`
	@scripts/install.sh $(POSTGRES) pgbouncer:/usr/sbin/pgbouncer iproute2:ip $(if $(SHORT),,$(SLOW_TOOLS))
	$(call build,$(if $(SHORT),,$(UP_EXAMPLES)))
	$(PYTEST_SHARED) tests/system/up $(if $(SHORT),$(QUICK))

test-task-crowds: ## no task fails in seeded crowds, stops, moves and outages, in three languages; SEED="1 2" for others; part of `make test-up`
	CROWD_SEEDS="$(SEED)" PYTEST_ADDOPTS="-k test_task_crowds" $(MAKE) --no-print-directory test-up WORKERS=0

test-sessions: ## units on a role with few connections: under load, and replaced with a surge; part of `make test-up`
	PYTEST_ADDOPTS="-k test_sessions" $(MAKE) --no-print-directory test-up WORKERS=0

test-beside-nginx: $(COMPILER) python-env node-env ## the same requests through nginx and through a unit, and our balancers' files (root); SHORT=1 is part of `make test`
	@scripts/install.sh $(POSTGRES) $(NGINX) $(if $(SHORT),,haproxy:/usr/sbin/haproxy iproute2:ip iptables:iptables)
	$(call build,$(if $(SHORT),,--example bank))
	$(PYTEST_SHARED) tests/system/nginx $(if $(SHORT),$(QUICK))

PSQL ?= $(CURDIR)/target/psql/bin/psql
test-psql: $(COMPILER) python-env ## psql and Leasehold trust the same servers, and a new server ends no session; micromamba fetches psql unless PSQL names version 17 or later
	@scripts/install.sh $(POSTGRES)
	@TOOLS=$(CURDIR)/target/psql scripts/conda-tool.sh postgresql=18:$(PSQL)
	$(call build)
	PSQL=$(PSQL) $(PYTEST) -m psql tests/system/up/test_database_tls.py tests/system/up/test_sessions.py

test-partitions: $(COMPILER) python-env ## objects in partitions, and their conversion, on plain PostgreSQL; SHORT=1 is part of `make test`
	@scripts/install.sh $(POSTGRES) $(if $(SHORT),,time:/usr/bin/time)
	$(call build)
	$(PYTEST_SHARED) tests/system/partitions $(if $(SHORT),$(QUICK))
	$(if $(SHORT),,$(PYTEST_SHARED) tests/system/objects/test_released_rows.py -k partitions)
	$(if $(SHORT),,$(PYTEST_SHARED) tests/system/up/test_released_calls.py -k partitions)

citus-folder:
	@[ -n "$(CITUS)" ] && [ -f "$$("$(CITUS)/bin/pg_config" --sharedir)/extension/citus.control" ] || \
	  { echo "CITUS must name the folder of a PostgreSQL installation that has bin/pg_config and the extension citus" >&2; exit 64; }

test-citus: citus-folder tools build-tests test-partitions python-env ## the same on Citus, also through its commands, copies and failures of its nodes; CITUS=FOLDER names its installation
	$(PYTEST) -m citus tests/system/partitions

apps-env:
	tests/system/apps/prepare.sh

test-apps: $(COMPILER) apps-env ## Hocuspocus, Socket.IO and an MCP server behind the gateway, restarted, killed and frozen; SHORT=1 for a part
	$(call build)
	target/apps/python/bin/python -B -m pytest -q tests/system/apps $(if $(SHORT),$(QUICK))

test-frameworks: $(COMPILER) python-env node-env ## live objects in Express, Hono, Next.js, Django and Python's servers, with slow and vanished clients (root); SHORT=1 needs no root
	@scripts/install.sh $(POSTGRES) $(if $(SHORT),,$(NGINX) haproxy:/usr/sbin/haproxy iproute2:ip iptables:iptables)
	tests/system/frameworks/prepare.sh
	$(call build)
	$(PYTEST) tests/system/frameworks $(if $(SHORT),$(QUICK))

test-compat: tools python-env node-env ## open the stores and run the programs of earlier releases; most of it is part of `make test`
	$(CARGO) nextest run --locked --workspace --test process compat::
	$(PYTEST) tests/system/objects/test_released_rows.py
	$(PYTEST) tests/system/up/test_released_calls.py tests/system/up/test_released_tasks.py
	$(PYTEST) tests/system/up/test_released_outputs.py tests/system/up/test_released_links.py tests/system/up/test_released_documents.py

page-tools: $(COMPILER) browser
	@scripts/install.sh etcd-server:etcd $(POSTGRES)
	$(call build,--example page-hosts --example up-crowd --example up-steps)

test-page: page-tools python-env ## drive the operator's page in Chromium against real clusters (a quiet machine)
	$(PYTEST) tests/system/up/test_page.py
	$(NODE_TEST) --test-concurrency=1 tests/system/page/objects.test.mjs tests/system/page/page.test.mjs

screenshots: page-tools ## take the pictures of the page in docs/images; ONLY="objects good load bad" for some
	scripts/node-env.sh node tests/system/page/screenshots.mjs $(ONLY)

.PHONY: test-services test-share test-clients test-objects test-read-order test-up test-task-crowds test-sessions test-partitions
.PHONY: test-beside-nginx test-frameworks test-psql
.PHONY: build-examples apps-env citus-folder test-citus test-apps test-compat page-tools test-page screenshots
