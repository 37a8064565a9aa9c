# The benchmarks of tests/bench/README.md.

BENCH=$TARGET/$PROFILE/examples/bench

build_bench() {
  compile build --locked --profile "$PROFILE" --features unfenced \
    --example bench --example bench-counters --example visits --bins
}

bench-tools() { ## only install what the benchmarks need
  step-tools
  scripts/install.sh wrk:wrk
  python_and_node
  scripts/python-env.sh target/python-bench tests/bench/objects/requirements.txt
  if command -v micromamba >/dev/null; then
    TOOLS=$PWD/target/node-bench scripts/conda-tool.sh "nodejs=26:${BENCH_NODE:-$PWD/target/node-bench/bin/node}"
  fi
}

bench-figures() { ## the default: one JSON line per figure, against a baseline of the same run; ONLY="FIGURE …" or ONLY=page for some
  bench-tools
  build_bench
  [[ $ONLY != page ]] || ONLY=$($PYTHON scripts/benchmarks.py --figures)
  $PYTHON scripts/benchmarks.py --machine "$PROFILE"
  exec "$BENCH" $ONLY
}

bench-release() { ## writes, live edits and idle memory beside the last release, in one run; ONLY=python or node
  local release
  bench-tools
  build_optimised
  release=$(CARGO=$CARGO tests/bench/objects/prepare-release.sh $LAST_RELEASE "$PROFILE")
  BIN=$OPTIMISED $PYTHON tests/bench/objects/last_release.py "$release" $ONLY
}

bench-citus() { ## what a call costs on four workers, against one server; CITUS=FOLDER names its installation
  need_citus
  scripts/install.sh wrk:wrk
  scripts/python-env.sh
  scripts/python-env.sh target/python-bench tests/bench/objects/requirements.txt
  build_optimised --example bench-batches
  BIN=$OPTIMISED $PYTHON tests/bench/objects/citus.py
}

bench-sockets() { ## what SOCKETS (18000) WebSockets cost three units: memory, and gaps in a rollout and after a kill
  step-tools
  python_and_node
  build_optimised
  BIN=$OPTIMISED $PYTHON tests/bench/sockets/run.py "${SOCKETS:-18000}"
}

bench-imports() { ## time and memory of importing and exporting OBJECTS (100000) objects, and ten times as many; ONLY=node
  bench-tools
  scripts/install.sh time:/usr/bin/time
  build_optimised
  BIN=$OPTIMISED $PYTHON tests/bench/objects/imports.py "${ONLY:-python}" "${OBJECTS:-100000}"
}

bench-builds() { ## time a first run, an install and a second `make test` (3 hours); ONLY="example install test" for some
  # The bounds are shares of the times of 0.1.3.
  local baseline=23515d3
  step-tools
  scripts/python-env.sh
  scripts/install.sh wrk:wrk
  exec $PYTHON tests/bench/builds.py $baseline $ONLY
}

trial-crowd() { ## 600 `visits` processes start at once; they must settle, and none may give up
  step-tools
  build_bench
  exec "$BENCH" test-crowd
}
