# The everyday targets. The others are in scripts/make, by subject, and `make help-all` lists them.
.DEFAULT_GOAL := help
include scripts/make/settings.mk

EVERYDAY = example dev check fix test test-root test-all setup site wheel npm

# It leaves etcd out and installs no system package, so it needs neither protoc nor root.
BUILD_EXAMPLE = $(COMPILE) build --locked --profile quick --bins --no-default-features
example: ## run the README's service in two processes, and print what to try
	@python3 -c 'import ensurepip' 2>/dev/null || \
	  { echo "make example needs python3 with venv and pip; on Debian, install python3-venv" >&2; exit 69; }
	nice -n 15 scripts/python-env.sh & $(if $(BIN),true,$(BUILD_EXAMPLE)); built=$$?; wait $$! && exit $$built
	@exec $(PYTHON) scripts/example.py "$(or $(BIN),$(or $(CARGO_TARGET_DIR),target)/quick)" target/example

dev: protoc ## build both binaries and run a whole cluster in this terminal, until Ctrl-C
	$(BUILD)
	$(CARGO) run --locked --features development --bin shard-manager -- dev

check: ## linters and unit tests; needs no root, installs nothing and starts no server
	@CARGO="$(CARGO)" scripts/check.sh

fix: ## format, apply clippy's suggestions, rewrite samples and the configuration reference
	$(CARGO) fmt --all
	$(CARGO) clippy --fix --allow-dirty --allow-staged --workspace --all-targets
	$(CARGO) run -p leasehold-config --example write_samples

test: tools verify ## install what is missing, then run the linters and the tests that are not slow and need no root

test-root: tools ## the tests that need root: cut networks and full disks
	@[ "$$(id -u)" = 0 ] || { echo "make test-root needs root; see CONTRIBUTING.md" >&2; exit 77; }
	$(CARGO) nextest run --locked --workspace --tests -E '$(ROOT_TESTS)'

test-all: ## every test and demo that needs no Citus or Kubernetes (root, many hours); goes on where it was cut off
	@MAKE="$(MAKE)" scripts/test-all.sh $(ALL_TESTS)

setup: tools ## install all that `make check` and `make test` need; apt needs root or sudo
	scripts/node-env.sh
	scripts/lint-python.sh

site: ## build the manual and the API references, with search; a broken link fails
	scripts/site.sh

wheel: $(COMPILER) ## build the Python wheel with both binaries in target/dist
	CARGO="$(CARGO)" scripts/wheel.sh "$(BIN)"

npm: ## pack the TypeScript package with both binaries into target/dist
	scripts/npm-pack.sh

help: ## list the everyday targets
	@awk -F ':.*## ' -v everyday="$(EVERYDAY)" -v list="$(LIST)" ' \
	  /^[a-z-]+:.*## / { line[$$1] = sprintf("  make %-20s %s", $$1, $$2); all[++count] = $$1 } \
	  END { print "Every day:"; n = split(everyday, first, " "); \
	    for (i = 1; i <= n; i++) { print line[first[i]]; delete line[first[i]] } \
	    if (list != "all") { print "\n`make help-all` adds the demos, longer checks and releases."; exit } \
	    print "\nDemos, longer checks and releases (docs/internals/testing.md):"; \
	    for (i = 1; i <= count; i++) if (all[i] in line) print line[all[i]] }' $(MAKEFILE_LIST)

help-all: ## list every target
	@$(MAKE) --no-print-directory help LIST=all

include $(addprefix scripts/make/,checks.mk system.mk packages.mk chaos.mk proofs.mk bench.mk release.mk)

.PHONY: example dev check fix test test-root test-all setup site wheel npm help help-all
