# The longer recipes of the Makefile, and the parts of them that .ci/run runs by themselves.

# These Rust tests make network namespaces, filter packets or mount small disks. They mostly wait, so
# `make test WITH_ROOT=1` runs them beside the others.
ROOT_TESTS='binary(namespaces) | test(/::as_root_/)'

step-protoc() { ## install protoc, with which etcd's client is generated
  scripts/install.sh protobuf-compiler:protoc libprotobuf-dev:/usr/include/google/protobuf/empty.proto
}

step-tools() { ## install the servers and cargo-nextest, if they are missing
  step-protoc
  scripts/install.sh curl:curl ca-certificates:/etc/ssl/certs/ca-certificates.crt etcd-server:etcd etcd-client:etcdctl \
    $POSTGRES $PGBOUNCER redis-server:redis-server redis-tools:redis-cli iproute2:ip iptables:iptables $NGINX \
    systemd:systemd-analyze docker-compose:docker-compose xz-utils:xz
  cargo_tool nextest
}

step-setup() { ## `make setup`
  step-tools
  scripts/node-env.sh
  scripts/lint-python.sh
}

step-browser() { ## install Chromium and Playwright
  scripts/install.sh chromium:chromium
  scripts/node-env.sh
  [[ -d target/page/node_modules ]] ||
    scripts/node-env.sh npm install --prefix target/page --ignore-scripts --no-audit --no-fund playwright-core@1.66.1
}

step-apps-env() { ## install the applications of tests/system/apps
  tests/system/apps/prepare.sh
}

step-lint-rust() { ## rustfmt and clippy
  step-protoc
  $CARGO fmt --all --check
  if grep -vxFf model/clippy.toml clippy.toml >&2; then
    fail 1 "model/clippy.toml must repeat these lines of the root's"
  fi
  compile clippy --locked --workspace --all-targets -- -D warnings
}

step-lint() { ## `make lint`
  scripts/lint-node.sh
  step-lint-rust
  scripts/lint-python.sh
}

step-build-tests() { ## build the Rust tests
  step-protoc
  compile test --locked --workspace --tests --no-run
}

step-build-examples() { ## build the binaries, and the examples that tests/system runs
  build $OBJECT_EXAMPLES $UP_EXAMPLES
}

# Runs these trials, three at once, because each often waits. The output of each is printed when it ends.
three_at_once() {
  printf '%s\n' "$@" | xargs -P 3 -n 1 bash -c '
    log=$(mktemp)
    trap "rm -f $log" EXIT
    scripts/run.sh trial "$0" >"$log" 2>&1
    status=$?
    ((status == 0)) || echo "FAILED: make trial NAME=$0" >>"$log"
    flock scripts/run.sh cat "$log"
    ((status == 0))'
}

step-test() { ## `make test`
  step-tools
  step-lint
  step-build-tests
  three_at_once services node python drift rustdoc mistakes

  # nextest comes last, so that its summary closes the output.
  if [[ -n ${WITH_ROOT:-} ]]; then
    $CARGO nextest run --locked --workspace --tests
  else
    $CARGO nextest run --locked --workspace --tests -E "not ($ROOT_TESTS)"
  fi
}

step-test-root() { ## `make test-root`
  step-tools
  [[ $(id -u) == 0 ]] || fail 77 "make test-root needs root; see CONTRIBUTING.md"
  $CARGO nextest run --locked --workspace --tests -E "$ROOT_TESTS"
}

step-screenshots() { ## `make screenshots`
  prepare_page
  scripts/node-env.sh node tests/system/page/screenshots.mjs $ONLY
}
