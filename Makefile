# `make help` lists the targets. The longer recipes, and the demos, trials and benchmarks, are in scripts/run.
.DEFAULT_GOAL := help

CARGO ?= cargo
# Huge pages make the compiler about a tenth faster. Under `make --jobs`, Cargo would warn that it gets no jobserver.
COMPILE = MAKEFLAGS= MALLOC_CONF=thp:always,metadata_thp:always $(CARGO)
STEP = @scripts/run.sh step
# Only the command line sets it. Some systems have it in the environment.
NAME =

## Every day

# It leaves etcd out and installs no system package, so it needs neither protoc nor root.
BUILD_EXAMPLE = $(COMPILE) build --locked --profile quick --bins --no-default-features
example: ## run the README's service in two processes, and print what to try
	@python3 -c 'import ensurepip' 2>/dev/null || \
	  { echo "make example needs python3 with venv and pip; on Debian, install python3-venv" >&2; exit 69; }
	nice -n 15 scripts/python-env.sh & $(if $(BIN),true,$(BUILD_EXAMPLE)); built=$$?; wait $$! && exit $$built
	@exec target/python/bin/python -B scripts/example.py "$(or $(BIN),$(or $(CARGO_TARGET_DIR),target)/quick)" target/example

dev: ## build both binaries and run a whole cluster, until Ctrl-C
	$(STEP) protoc
	$(COMPILE) build --locked --features development --bins
	$(CARGO) run --locked --features development --bin shard-manager -- dev

setup: ## install all that `check` and `test` need; apt needs root or sudo
	$(STEP) setup

check: ## linters and unit tests; installs nothing and starts no server
	@CARGO="$(CARGO)" scripts/check.sh

lint: ## only the linters: rustfmt, clippy, ruff, mypy, tsc and Biome
	$(STEP) lint

fix: ## format, apply clippy's suggestions, and rewrite the samples and the reference
	$(CARGO) fmt --all
	$(CARGO) clippy --fix --allow-dirty --allow-staged --workspace --all-targets
	$(CARGO) run -p leasehold-config --example write_samples
	$(if $(BIN),,$(COMPILE) build --locked --bins)
	python3 -B scripts/reference.py

test: ## install what is missing, lint, and run the tests that are not slow
	$(STEP) test

help: ## this list
	@awk -F ':.*## ' '/^## / { print substr($$0, 4) } /^[a-z-]+:.*## / { printf "  %-12s %s\n", $$1, $$2 }' Makefile

## Longer checks (docs/internals/testing.md)

test-root: ## the tests that need root: cut networks and full disks
	$(STEP) test-root

demo: ## break real processes under load; NAME=load, or no name for a list
	@scripts/run.sh demo "$$NAME"

trial: ## a slow suite, proof or release check; NAME=up, or no name for a list
	@scripts/run.sh trial "$$NAME"

test-all: ## all of these (root, many hours); goes on where it was cut off
	@MAKE="$(MAKE)" scripts/test-all.sh scripts/run/all-tests.txt

test-api: ## fail if the lists of the public API are out of date
	$(STEP) protoc
	CARGO="$(CARGO)" scripts/api.sh test

check-macos: ## see that the binaries without etcd pass `cargo check` for macOS
	scripts/check-macos.sh

bench: ## measure; ONLY="FIGURE …" or ONLY=page for some, NAME=list for others
	@scripts/run.sh bench "$${NAME:-figures}"

EXECUTORS ?= 10
replay: ## place shards by load; TRACE=FILE, steady or jump; EXECUTORS=10
	@$(CARGO) run --quiet --locked --profile model --package leasehold-replay -- "$$TRACE" "$(EXECUTORS)"

## Packages, in target/dist (docs/start/quickstart.md)

wheel: ## the Python wheel, with both binaries
	$(if $(BIN),,$(STEP) protoc)
	CARGO="$(CARGO)" scripts/wheel.sh "$(BIN)"

npm: ## the TypeScript package, with both binaries
	scripts/npm-pack.sh

package: ## the Debian package; ARCH=arm64 for another architecture
	$(STEP) protoc
	scripts/package.sh $(ARCH)

image: ## container images for amd64 and arm64; ARCH=amd64 for one
	$(STEP) protoc
	scripts/image.sh $(ARCH)

release: ## all of these for amd64 and arm64, with checksums; publishes nothing
	scripts/release.sh

## Generated files

site: ## the manual and the API references, with search; a broken link fails
	scripts/site.sh

doc: ## the Rust reference; a broken link fails
	$(STEP) protoc
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --no-deps

api: ## the lists of the public API in api/
	$(STEP) protoc
	CARGO="$(CARGO)" scripts/api.sh write

protos: ## the code and the descriptors in rpc/src/wire, from rpc/proto
	WRITE_GENERATED=1 $(CARGO) test --package leasehold-codegen

notices: ## THIRD-PARTY-NOTICES.txt; installs cargo-about
	CARGO="$(CARGO)" scripts/notices.sh

manifests: ## deploy/kubernetes, from the Helm chart
	@scripts/conda-tool.sh kubernetes-helm:helm
	PATH="$(CURDIR)/target/tools/bin:$$PATH" scripts/manifests.sh

screenshots: ## the pictures in docs/images; ONLY=objects or ONLY=good for one
	$(STEP) screenshots

.PHONY: example dev setup check lint fix test help test-root demo trial test-all test-api check-macos bench replay
.PHONY: wheel npm package image release site doc api protos notices manifests screenshots
