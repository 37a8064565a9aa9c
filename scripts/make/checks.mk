# The parts of `make test` and `make test-all`, the linters, and the checks of the API and the manual.

# These Rust tests make network namespaces, filter packets or mount small disks. They mostly wait, so
# `make test WITH_ROOT=1` runs them beside the others.
ROOT_TESTS = binary(namespaces) | test(/::as_root_/)

# What `make test-all` runs, in this order. tests/selftest/test_gate.py fails if a test or a demo is missing here.
ALL_TESTS = test test-root test-clients test-objects test-up test-partitions test-apps test-page \
  test-beside-nginx test-node-cluster test-node-bursts test-node-dev test-rooms test-chat test-python-newest test-psql \
  check-shipped check-library check-macos doc licenses test-api test-site test-workflows test-alerts test-chart \
  test-upgrade test-live test-frameworks \
  demo demo-ha demo-secure demo-quota demo-edge demo-library demo-day demo-bank demo-outage demo-up demo-links \
  demo-links-intact demo-tasks demo-live demo-supervision test-split faults zombie soak model model-bugs sim-many sim-bugs \
  demo-bad-key demo-bad-key-innocent demo-load demo-fleet \
  test-calls calls-bugs test-crowd test-crates library-outside test-first-run test-wheel test-npm test-package test-image \
  test-git-install test-manual release test-release

# Three suites run at once, because each often waits. nextest comes last, so that its summary closes the output.
verify: lint build-tests ## `make test` without its first step, which installs the servers
	$(MAKE) --no-print-directory --jobs=3 --output-sync test-services test-packages
	$(CARGO) nextest run --locked --workspace --tests $(if $(WITH_ROOT),,-E 'not ($(ROOT_TESTS))')

test-packages: test-node test-python test-rustdoc test-mistakes

test-mistakes: protoc ## each usual mistake with the attribute `object` gets an error that names the cure; part of `make test`
	CARGO="$(CARGO)" python3 -B tests/mistakes/check.py

test-rustdoc: protoc
	$(COMPILE) test --locked --workspace --doc --quiet

build-tests: protoc
	$(COMPILE) test --locked --workspace --tests --no-run

test-retries: tools ## `may_have_run: false` is never wrong, for any kind of call under random faults; part of `make test`
	$(CARGO) nextest run --locked --workspace --lib may_have_run_false_is_never_wrong

test-quota-examples: tools ## the three examples of docs/quotas.md through a rolling restart of every process; part of `make test`
	$(CARGO) nextest run --locked --workspace --test process quota_examples::

lint: lint-node lint-rust ## formatting, clippy, ruff and mypy
	scripts/lint-python.sh

lint-rust: protoc
	$(CARGO) fmt --all --check
	@missing=$$(grep -vxFf model/clippy.toml clippy.toml); [ -z "$$missing" ] || \
	  { echo "model/clippy.toml must repeat the root's: $$missing" >&2; exit 1; }
	$(COMPILE) clippy --locked --workspace --all-targets -- -D warnings

check-shipped: protoc ## see that the binaries compile without warnings with the features of a release, and that none of those plants panics
	@features=$$($(CARGO) tree --locked --edges normal --prefix none --format '{lib} {f}') && \
	  if echo "$$features" | grep planted-panics; then echo "a release must not have the feature planted-panics" >&2; exit 1; fi
	$(COMPILE) clippy --locked --bins -- -D warnings

# The workspace's builds switch on every feature, and so hide code that needs one which a user's build lacks.
check-library: ## see that the Rust library compiles alone, with the fewest features
	$(COMPILE) check --locked --package leasehold-objects --no-default-features

check-macos: ## see that the binaries without etcd pass `cargo check` for aarch64-apple-darwin; micromamba fetches a Rust
	scripts/check-macos.sh

doc: protoc ## build the API documentation; a broken link fails
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --no-deps

licenses: ## check the licences and sources of all dependencies, and their notices; installs cargo-deny and cargo-about
	@$(CARGO) deny --version >/dev/null 2>&1 || $(CARGO) install cargo-deny --locked
	$(CARGO) deny --locked --workspace check licenses bans sources
	CARGO="$(CARGO)" scripts/notices.sh --check

notices: ## rewrite THIRD-PARTY-NOTICES.txt after a change of dependencies; installs cargo-about
	CARGO="$(CARGO)" scripts/notices.sh

api: protoc ## rewrite the lists of the public API in api/
	CARGO="$(CARGO)" scripts/api.sh write

test-api: protoc ## fail if those lists are out of date
	CARGO="$(CARGO)" scripts/api.sh test

protos: ## regenerate the code and the descriptors in rpc/src/wire after a change to rpc/proto
	WRITE_GENERATED=1 $(CARGO) test --package leasehold-codegen

test-site: ## see the site's checks find planted faults, and search it in Chromium
	scripts/site.sh --test

.PHONY: verify test-packages test-rustdoc build-tests test-retries test-quota-examples lint lint-rust check-shipped
.PHONY: test-mistakes check-library check-macos doc licenses notices api test-api protos test-site
