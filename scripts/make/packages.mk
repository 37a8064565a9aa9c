# The tests of the Python and TypeScript packages.

test-python: python-env ## the unit tests of the Python package; part of `make test`
	$(PYTEST) clients/python
	$(PYTEST) tests/selftest --ignore=tests/selftest/test_teardown.py -m "not root"

test-python-newest: ## the same on Python 3.14, which micromamba fetches if it is missing; ONLY=WORD for some
	@TOOLS=$(CURDIR)/target/python3.14 scripts/conda-tool.sh python=3.14:python3.14
	@PATH="$(CURDIR)/target/python3.14/bin:$$PATH" python3.14 -m venv --without-pip target/python-newest-base
	@PATH="$(CURDIR)/target/python-newest-base/bin:$$PATH" scripts/python-env.sh target/python-newest
	target/python-newest/bin/python -B -m pytest --quiet clients/python $(if $(ONLY),-k '$(ONLY)')

test-pacing: python-env ## paced tasks, messages and alarms lose no item and no cancellation; part of `make test`
	$(PYTEST) clients/python/tests/test_pacing.py
	$(NODE_TEST) clients/typescript/build/test/objects-pacing.test.js

test-wheel: wheel python-env ## install that wheel outside the checkout, run the manual's service by one command, and kill an executor
	$(PYTHON) tests/release/wheel_check.py

lint-node: ## tsc and Biome on the TypeScript package, its examples and its tests; part of `make lint`
	scripts/lint-node.sh

test-node: node-env ## the unit tests of the TypeScript package; part of `make test`
	$(NODE_TEST) --test-timeout=120000 clients/typescript/build/test/*.test.js

test-node-cluster: $(if $(BIN),,build-tests) ## the TypeScript package in a cluster: uploads through moves, a frozen holder, bundles, the examples of objects, a worker
	$(NODE_TEST) clients/typescript/e2e/cluster.test.mjs clients/typescript/e2e/objects.test.mjs clients/typescript/e2e/calls.test.mjs

test-node-bursts: $(if $(BIN),,build-tests) ## a TypeScript executor answers calls under 2,000 timers that block (3 minutes)
	$(NODE_TEST) clients/typescript/e2e/bursts.test.mjs

test-node-dev: $(if $(BIN),,build-tests) ## TypeScript under `dev -- COMMAND`: the chat, a worker, and a breakpoint of 8 s
	$(NODE_TEST) clients/typescript/e2e/dev.test.mjs

test-npm: npm ## install that package outside the checkout, run the manual's service with one command, and kill one executor
	$(NODE_TEST) clients/typescript/e2e/npm.test.mjs

chat-tools: browser $(COMPILER)
	@scripts/install.sh $(POSTGRES)
	$(call build)

test-rooms: chat-tools ## two tabs in Chromium chat through the gateway while every copy is restarted or killed
	$(NODE_TEST) clients/typescript/e2e/rooms.test.mjs

test-chat: chat-tools ## nine tabs in Chromium chat in live rooms, while executors stop, die and join
	$(NODE_TEST) clients/typescript/e2e/chat.test.mjs

.PHONY: test-python test-python-newest test-pacing test-wheel lint-node test-node test-node-cluster test-node-bursts
.PHONY: test-node-dev test-npm chat-tools test-rooms test-chat
