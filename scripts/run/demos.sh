# The demos of tests/chaos, which break real processes under load. Each ends with `exec`, so that its script gets signals.

# The rows to play: the short one with SHORT=1, or else those of ROWS, or else the default that is given.
rows() {
  if [[ -n $SHORT ]]; then
    echo short
  else
    echo "${ROWS:-${1:-}}"
  fi
}

demo-words() { ## processes are killed, frozen and restarted; every word is counted exactly
  scripts/python-env.sh
  build
  exec $PYTHON tests/chaos/words/local.py
}

demo-ha() { ## three managers and their store fail in turn; STORE=postgres (root) instead of etcd
  step-tools
  scripts/python-env.sh
  build
  exec $PYTHON tests/chaos/words/standbys.py --store "${STORE:-etcd}"
}

demo-secure() { ## mutual TLS and tokens are switched on in a running cluster, and then rotated
  step-tools
  scripts/python-env.sh
  build
  exec $PYTHON tests/chaos/words/secure.py
}

demo-edge() { ## executors behind tunnels, while gateways are killed and cut off (root); takes SHORT
  step-tools
  scripts/python-env.sh
  build
  exec $PYTHON tests/chaos/edge.py ${SHORT:+--short}
}

demo-outage() { ## outages, bad shards and failovers (root, 15 minutes); takes ROWS, SHORT, JOBS, STORE, WITNESSES=off
  local without_witnesses=
  [[ $WITNESSES != off ]] || without_witnesses=--no-witnesses
  step-tools
  scripts/python-env.sh
  scripts/install.sh patroni:/usr/bin/patroni python3-etcd:/usr/lib/python3/dist-packages/etcd
  build
  exec $PYTHON tests/chaos/outage/demo.py --bin "$BINARIES" --store "${STORE:-postgres}" $without_witnesses \
    ${JOBS:+--jobs $JOBS} $(rows)
}

demo-quota() { ## four executors share a web server's limits through kills and a freeze; takes SHORT
  scripts/python-env.sh
  build
  exec $PYTHON tests/chaos/quota/demo.py ${SHORT:+--short}
}

demo-day() { ## a service that loads slowly is restarted, scaled and crashed; takes SHORT, SERVICE=python or node
  local service=${SERVICE:-rust}
  step-tools
  scripts/python-env.sh
  build --example likes
  [[ $service != node ]] || scripts/node-env.sh
  exec $PYTHON tests/chaos/day/demo.py --service "$service" ${SHORT:+--short}
}

demo-library() { ## three copies of a service that holds shards are killed, frozen and restarted; takes SHORT
  step-tools
  scripts/python-env.sh
  build --example carts
  exec $PYTHON tests/chaos/library/demo.py ${SHORT:+--short}
}

demo-bank() { ## three languages move money between objects through kills, freezes and lost commits; takes SHORT
  python_and_node
  scripts/install.sh $POSTGRES
  build --example bank
  exec $PYTHON tests/chaos/bank.py ${SHORT:+--short}
}

demo-up() { ## units behind HAProxy are replaced, killed and failed over (root, 45 minutes); takes ROWS, SHORT, JOBS
  python_and_node
  scripts/install.sh $UNIT_TOOLS
  build
  exec $PYTHON tests/chaos/up/demo.py --bin "$BINARIES" ${JOBS:+--jobs $JOBS} $(rows)
}

demo-links() { ## links break; one group of units serves, and the rest steps aside (root); takes ROWS, SHORT, JOBS
  local chosen old=
  chosen=$(rows broken)
  python_and_node
  scripts/install.sh $UNIT_TOOLS
  [[ -n $SHORT$ROWS ]] || $PYTEST tests/selftest/test_network_faults.py
  build
  if [[ $chosen == *rollout* || $chosen == *intact* ]]; then
    old=$(last_release_binaries)
  fi
  exec $PYTHON tests/chaos/links/demo.py --bin "$BINARIES" --old-bin "$old" --old-commit $LAST_RELEASE \
    ${JOBS:+--jobs $JOBS} $chosen
}

demo-links-intact() { ## no unit steps aside in a rollout, an outage, overload or packet loss (root); takes ROWS, JOBS
  SHORT=
  ROWS=${ROWS:-intact}
  demo-links
}

# The AI SDK's client is copied to its packages.
prepare_ai_sdk() {
  local source=tests/chaos/tasks/ai-sdk folder=target/ai-sdk
  if [[ -e $folder/client.mjs && -z $(find $source/{client.mjs,package*.json} -newer $folder/client.mjs) ]]; then
    return
  fi
  mkdir -p $folder
  cp $source/package*.json clients/typescript/.npmrc $folder
  scripts/node-env.sh npm ci --prefix $folder --loglevel=error
  cp $source/client.mjs $folder
}

demo-tasks() { ## answers stream while units are replaced, killed and frozen (root, 20 minutes); takes ROWS, SHORT, JOBS
  [[ -n $SHORT ]] || step-browser
  [[ $(rows ai-sdk) != *ai-sdk* ]] || prepare_ai_sdk
  scripts/python-env.sh
  scripts/install.sh $UNIT_TOOLS
  build
  exec $PYTHON tests/chaos/tasks/demo.py --bin "$BINARIES" ${JOBS:+--jobs $JOBS} $(rows)
}

demo-tables() { ## a table is added to OBJECTS (100000) objects, or fails for FAULT_S (60) seconds; takes ROWS
  scripts/python-env.sh
  scripts/install.sh $POSTGRES
  build
  exec $PYTHON tests/chaos/tables/demo.py --bin "$BINARIES" ${OBJECTS:+--objects $OBJECTS} \
    ${FAULT_S:+--fault-seconds $FAULT_S} $ROWS
}

demo-live() { ## Yjs clients lose no edit in a rollout or a kill, also in Chromium (root); takes ROWS, SHORT, JOBS
  python_and_node
  scripts/install.sh $UNIT_TOOLS
  if [[ -n $SHORT ]]; then
    build
  else
    step-browser
    build --example auction
  fi
  exec $PYTHON tests/chaos/documents/demo.py --bin "$BINARIES" ${JOBS:+--jobs $JOBS} $(rows)
}

# The argument is `guilty` or `innocent`.
play_bad_key() {
  python_and_node
  scripts/install.sh $POSTGRES
  build --example bad-key-app
  exec $PYTHON tests/chaos/bad_key/demo.py --bin "$BINARIES" ${JOBS:+--jobs $JOBS} ${SHORT:+--short} "$1" \
    ${ONLY:+--only $ONLY}
}

demo-bad-key() { ## a key that loops or crashes is held, and 1,000 others are served (35 minutes); takes ONLY, SHORT, JOBS
  play_bad_key guilty
}

demo-bad-key-innocent() { ## no hot key is blamed for kills, pauses, a leak or an outage (25 minutes); takes ONLY, SHORT, JOBS
  [[ -n $SHORT ]] || tests/chaos/bad_key/prepare.sh
  play_bad_key innocent
}

demo-load() { ## limiters, floods and a lack of CPU move no shard (root, 12 minutes); takes SEED, ONLY, SHORT
  python_and_node
  scripts/install.sh $UNIT_TOOLS
  build
  exec $PYTHON tests/chaos/load/demo.py $SEED --bin "$BINARIES" ${SHORT:+--short} ${ONLY:+--only $ONLY}
}

demo-fleet() { ## 30 UNITS are replaced, 8 AT_ONCE, and nobody steps aside (root); PROFILE=release builds sooner
  scripts/python-env.sh
  scripts/install.sh $UNIT_TOOLS
  build_optimised
  exec $PYTHON tests/chaos/load/fleet.py --bin "$OPTIMISED" ${UNITS:+--units $UNITS} ${AT_ONCE:+--at-once $AT_ONCE}
}

demo-supervision() { ## a panic in each kind of actor (root); takes ROWS="sqlite etcd up", SHORT, PROFILE=release
  # Binaries that can be made to panic have a target folder of their own, in which no script looks for a release.
  local planted=$TARGET/planted-panics
  step-tools
  scripts/python-env.sh
  scripts/install.sh $UNIT_TOOLS
  if [[ -n $BIN$SHORT ]]; then
    build
    exec $PYTHON tests/chaos/supervision/demo.py --bin "$BINARIES" ${SHORT:+--short} $ROWS
  fi
  compile build --locked --profile "$PROFILE" --features planted-panics --bins --target-dir "$planted"
  exec $PYTHON tests/chaos/supervision/demo.py --bin "$planted/$PROFILE" $ROWS
}
