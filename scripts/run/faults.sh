# The trials that break real processes with many faults, or with random ones.

trial-live() { ## clients of live objects hear only what is stored, through all faults; takes SEED, ONLY=rust, SHORT
  python_and_node
  scripts/install.sh $POSTGRES
  build --example live-app
  exec $PYTHON tests/chaos/live/run.py $SEED --bin "$BINARIES" ${SHORT:+--short} ${ONLY:+--only $ONLY}
}

trial-soak() { ## two faults at a time for MINUTES (20), between an upgrade and a rollback (root); takes SEED, ROUND
  local old
  python_and_node
  scripts/install.sh $UNIT_TOOLS
  build
  old=$(last_release_binaries)
  exec $PYTHON tests/chaos/soak/demo.py --bin "$BINARIES" --old-bin "$old" --old-commit $LAST_RELEASE \
    --minutes "${MINUTES:-20}" ${ROUND:+--rounds "$ROUND"} $SEED
}

trial-faults() { ## each part of a cluster breaks in each way (root, 30 minutes); takes WITNESSES=on or off, STORE=postgres
  local store=${STORE:-etcd}
  step-tools
  scripts/python-env.sh
  # With rpc unoptimised, a flooded manager on a busy machine answers renewals too late. A release build does not.
  build --config profile.dev.package.leasehold-rpc.opt-level=2

  if [[ $WITNESSES != on ]]; then
    $PYTHON tests/chaos/faults/matrix.py --bin "$BINARIES" --store "$store" --write
  fi
  if [[ $WITNESSES != off ]]; then
    $PYTHON tests/chaos/faults/matrix.py --bin "$BINARIES" --store "$store" --write --witnesses
    BIN=$BINARIES STORE=$store ROWS=witnesses scripts/run.sh demo outage
  fi
}

trial-faults-some() { ## a few cells of `faults`, in a minute; FAULTS="ROW/COLUMN …" says which; takes STORE, WITNESSES
  local store=${STORE:-etcd} cells="crash/leader freeze/executor cut-in/executor clock-rate/executor" witnesses=
  # On PostgreSQL, the matrix has only the managers' cells.
  [[ $store != postgres ]] || cells="crash/leader freeze/leader cut-in/standby clock-rate/leader"
  [[ $WITNESSES != on ]] || witnesses=--witnesses
  step-tools
  scripts/python-env.sh
  build
  exec $PYTHON tests/chaos/faults/matrix.py --store "$store" $witnesses --only "$(echo ${FAULTS:-$cells} | tr ' ' ,)"
}

trial-split() { ## a primary, the leader and an executor are cut off together; no shard is admitted twice (root)
  step-tools
  scripts/python-env.sh
  build_always
  exec $PYTHON tests/chaos/faults/split.py
}

trial-zombie() { ## executors freeze in mid-append, ROUNDS (200) times on each store
  step-tools
  build_always --example zombie
  exec target/debug/examples/zombie --rounds "${ROUNDS:-200}"
}
