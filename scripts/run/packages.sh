# The trials of the Rust, Python and TypeScript libraries.

trial-rustdoc() { ## the samples in the Rust documentation; part of `make test`
  step-protoc
  compile test --locked --workspace --doc --quiet
}

trial-mistakes() { ## each usual mistake with the attribute `object` gets an error that names the cure; part of `make test`
  step-protoc
  CARGO=$CARGO python3 -B tests/mistakes/check.py
}

trial-check-shipped() { ## the binaries compile without warnings with a release's features, which plant no panics
  local features
  step-protoc
  features=$($CARGO tree --locked --edges normal --prefix none --format '{lib} {f}')
  if grep planted-panics <<<"$features"; then
    fail 1 "a release must not have the feature planted-panics"
  fi
  compile clippy --locked --bins -- -D warnings
}

# The workspace's builds switch on every feature, and so hide code that needs one which a user's build lacks.
trial-check-library() { ## the Rust library compiles alone, with the fewest features
  compile check --locked --package leasehold-objects --no-default-features
}

trial-python() { ## the unit tests of the Python package, and the tests of the harness; part of `make test`
  [[ -n $BIN ]] || step-build-tests
  scripts/python-env.sh
  $PYTEST clients/python
  $PYTEST tests/selftest --ignore=tests/selftest/test_teardown.py -m "not root"
}

trial-python-newest() { ## the Python package's unit tests on Python 3.14, which micromamba fetches; ONLY=WORD for some
  [[ -n $BIN ]] || step-build-tests
  TOOLS=$PWD/target/python3.14 scripts/conda-tool.sh python=3.14:python3.14
  PATH=$PWD/target/python3.14/bin:$PATH python3.14 -m venv --without-pip target/python-newest-base
  PATH=$PWD/target/python-newest-base/bin:$PATH scripts/python-env.sh target/python-newest
  target/python-newest/bin/python -B -m pytest --quiet clients/python ${ONLY:+-k "$ONLY"}
}

trial-node() { ## the unit tests of the TypeScript package; part of `make test`
  [[ -n $BIN ]] || step-build-tests
  scripts/node-env.sh
  # The limit ends a file that hangs. On a busy machine, the slowest file takes over five minutes.
  LEASEHOLD_EXECUTOR=$(realpath "$BINARIES/shard-executor") \
    $NODE_TEST --test-timeout=900000 clients/typescript/build/test/*.test.js
}

# Prints the executable of the unit tests of leasehold-objects. These are the flags of step-build-tests, so it is built once.
rust_tests_of_objects() {
  step-protoc >&2
  compile test --locked --workspace --tests --no-run --message-format=json-render-diagnostics |
    sed -n 's|.*"executable":"\([^"]*/leasehold_objects-[0-9a-f]*\)".*|\1|p'
}

trial-drift() { ## Rust, Python and TypeScript behave alike in N generated scripts, from SEED on; part of `make test`
  local rust_tests
  python_and_node
  rust_tests=$(rust_tests_of_objects)
  LEASEHOLD_EXECUTOR=$(realpath "$BINARIES/shard-executor") \
    $PYTHON -m drift "$rust_tests" --seed "$SEED" --count "$N" ${JOBS:+--jobs "$JOBS"}
}

trial-drift-many() { ## the same in 20,000 scripts
  N=20000 trial-drift
}

trial-node-cluster() { ## the TypeScript package in a cluster: uploads, a frozen holder, bundles, examples, a worker
  [[ -n $BIN ]] || step-build-tests
  $NODE_TEST clients/typescript/e2e/{cluster,objects,calls}.test.mjs
}

trial-node-bursts() { ## a TypeScript executor answers calls under 2,000 timers that block (3 minutes)
  [[ -n $BIN ]] || step-build-tests
  $NODE_TEST clients/typescript/e2e/bursts.test.mjs
}

trial-node-dev() { ## TypeScript under `dev -- COMMAND`: the chat, a worker, and a breakpoint of 8 s
  [[ -n $BIN ]] || step-build-tests
  $NODE_TEST clients/typescript/e2e/dev.test.mjs
}

prepare_chat() {
  step-browser
  scripts/install.sh $POSTGRES
  build
}

trial-rooms() { ## two tabs in Chromium chat through the gateway while every copy is restarted or killed
  prepare_chat
  $NODE_TEST clients/typescript/e2e/rooms.test.mjs
}

trial-chat() { ## nine tabs in Chromium chat in live rooms, while executors stop, die and join
  prepare_chat
  $NODE_TEST clients/typescript/e2e/chat.test.mjs
}
