# What the Makefile and the files beside this one share: options, commands, and the targets that install tools.

CARGO ?= cargo
# Chooses a part of a target's work, as in `make bench ONLY="renewal_vs_bare_tonic admission_ns"`.
ONLY ?=
# The seed of a random run, and how many seeds run.
SEED ?= 0
N ?= 200
# The Python suites mostly wait, so several processes share their files. WORKERS=0 runs them in one.
WORKERS ?= 3
# The last release, 0.1.7.
LAST_RELEASE = bca6801c

# Huge pages make the compiler about a tenth faster. Under `make --jobs`, Cargo would warn that it gets no jobserver.
COMPILE = MAKEFLAGS= MALLOC_CONF=thp:always,metadata_thp:always $(CARGO)
# With this feature, the binaries and the tests share one build.
BUILD = $(COMPILE) build --locked --features development --bins
# BIN names a folder of binaries to use instead of building them.
BINARIES = $(or $(BIN),$(or $(CARGO_TARGET_DIR),target)/debug)
COMPILER = $(if $(BIN),,protoc)
# `$(call build,--example NAME)` builds the binaries and that example, unless BIN is set.
build = $(if $(BIN),,$(BUILD) $(1))

PYTHON = target/python/bin/python -B
PYTEST = $(PYTHON) -m pytest -q
PYTEST_SHARED = $(PYTEST) -n $(WORKERS) --dist=loadfile
NODE_TEST = scripts/node-env.sh node --test --test-reporter=spec
POSTGRES = postgresql-15:/usr/lib/postgresql/15/bin/initdb

# etcd's client is generated when it is built.
protoc:
	@scripts/install.sh protobuf-compiler:protoc libprotobuf-dev:/usr/include/google/protobuf/empty.proto

# Only what is missing is installed. apt and cargo are asked for nothing else.
tools: protoc
	@scripts/install.sh curl:curl ca-certificates:/etc/ssl/certs/ca-certificates.crt etcd-server:etcd etcd-client:etcdctl \
	  postgresql-15:/usr/lib/postgresql/15/bin/initdb pgbouncer:/usr/sbin/pgbouncer \
	  redis-server:redis-server redis-tools:redis-cli iproute2:ip iptables:iptables nginx-light:/usr/sbin/nginx \
	  systemd:systemd-analyze docker-compose:docker-compose xz-utils:xz
	@$(CARGO) nextest --version >/dev/null 2>&1 || $(CARGO) install cargo-nextest --locked

python-env:
	@scripts/python-env.sh

node-env:
	@scripts/node-env.sh

browser:
	@scripts/install.sh chromium:chromium && scripts/node-env.sh
	@[ -d target/page/node_modules ] || scripts/node-env.sh npm install --prefix target/page --ignore-scripts --no-audit --no-fund playwright-core@1.66.1

.PHONY: protoc tools python-env node-env browser
