# The trials of tests/system.

# With SHORT=1, a suite runs only these tests, as `make test` does.
QUICK="not (slow or root or citus or psql)"
OBJECT_EXAMPLES="--example objects-app --example likes"
UP_EXAMPLES=$(printf -- '--example %s ' visits-up first-service up-bursts up-crowd up-steps hanging-app up-job up-worker live-app \
  bad-key-app bank counter auction)
SLOW_TOOLS="bindfs:bindfs faketime:faketime haproxy:/usr/sbin/haproxy prometheus:prometheus"

# Runs a command of pytest, on the quick tests only if SHORT is set.
suite() {
  "$@" ${SHORT:+-m "$QUICK"}
}

trial-services() { ## the quick tests of tests/system; part of `make test`
  python_and_node
  scripts/install.sh $POSTGRES $PGBOUNCER iproute2:ip $NGINX
  build $OBJECT_EXAMPLES
  $PYTEST_SHARED tests/selftest/test_teardown.py tests/system -m "$QUICK"
}

trial-share() { ## SHARE (24) of the tests that are slow or need root, chosen by SHARE_SEED (the commit)
  SHARE=${SHARE:-24}
  SHARE_SEED=${SHARE_SEED:-$(git rev-parse --short=12 HEAD)}
  step-build-examples
  step-browser
  python_and_node
  scripts/install.sh $POSTGRES $PGBOUNCER iproute2:ip iptables:iptables time:/usr/bin/time $NGINX $SLOW_TOOLS

  trap 'echo "To repeat these tests: make trial NAME=share SHARE=$SHARE SHARE_SEED=$SHARE_SEED"' EXIT
  $PYTEST_SHARED tests/system -m "(slow or root) and not citus" --share="$SHARE" --share-seed="$SHARE_SEED"
}

trial-clients() { ## the Python and TypeScript packages against real holders; takes SHORT
  python_and_node
  build
  suite $PYTEST_SHARED tests/system/clients
}

trial-objects() { ## objects in Python, Node.js and Rust, on PostgreSQL and SQLite; takes SHORT
  [[ -n $SHORT ]] || step-browser
  python_and_node
  scripts/install.sh $POSTGRES
  build $OBJECT_EXAMPLES
  suite $PYTEST_SHARED tests/system/objects
}

trial-read-order() { ## no read lacks a commit that was seen, with ten seeds; READ_SEEDS="10 11" for others
  python_and_node
  scripts/install.sh $POSTGRES
  build --example objects-app
  READ_SEEDS=${READ_SEEDS:-0 1 2 3 4 5 6 7 8 9} $PYTEST tests/system/objects/test_read_order.py
}

trial-tables() { ## rows commit with their turns through many faults, with five seeds; TABLE_SEEDS="6 7" for others
  python_and_node
  scripts/install.sh $POSTGRES
  build --example objects-app
  TABLE_SEEDS=${TABLE_SEEDS:-1 2 3 4 5} $PYTEST tests/system/objects/test_tables_property.py
}

trial-up() { ## `up` and `dev` with real applications (root); SHORT=1 needs no root
  python_and_node
  scripts/install.sh $POSTGRES $PGBOUNCER iproute2:ip
  if [[ -n $SHORT ]]; then
    build
  else
    scripts/install.sh $SLOW_TOOLS
    build $UP_EXAMPLES
  fi
  suite $PYTEST_SHARED tests/system/up
}

trial-task-crowds() { ## no task fails in seeded crowds, stops, moves and outages; SEED="1 2" for others
  CROWD_SEEDS=$SEED PYTEST_ADDOPTS="-k test_task_crowds" WORKERS=0 scripts/run.sh trial up
}

trial-beside-nginx() { ## the same requests through nginx and a unit, and our balancers' files (root); takes SHORT
  python_and_node
  scripts/install.sh $POSTGRES $NGINX
  if [[ -n $SHORT ]]; then
    build
  else
    scripts/install.sh $BALANCER_TOOLS
    build --example bank
  fi
  suite $PYTEST_SHARED tests/system/nginx
}

trial-psql() { ## psql and Leasehold trust the same servers; fetches psql unless PSQL names version 17 or later
  local psql=${PSQL:-$PWD/target/psql/bin/psql}
  scripts/python-env.sh
  scripts/install.sh $POSTGRES
  TOOLS=$PWD/target/psql scripts/conda-tool.sh "postgresql=18:$psql"
  build
  PSQL=$psql $PYTEST -m psql tests/system/up/test_database_tls.py tests/system/up/test_sessions.py
}

trial-partitions() { ## objects in partitions, and their conversion, on plain PostgreSQL; takes SHORT
  scripts/python-env.sh
  scripts/install.sh $POSTGRES
  [[ -n $SHORT ]] || scripts/install.sh time:/usr/bin/time
  build
  suite $PYTEST_SHARED tests/system/partitions
  if [[ -z $SHORT ]]; then
    $PYTEST_SHARED tests/system/objects/test_released_rows.py -k partitions
    $PYTEST_SHARED tests/system/up/test_released_calls.py -k partitions
  fi
}

trial-citus() { ## partitions on Citus, with failures of its nodes; CITUS=FOLDER names its installation
  need_citus
  step-tools
  step-build-tests
  trial-partitions
  $PYTEST -m citus tests/system/partitions
}

trial-apps() { ## Hocuspocus, Socket.IO and an MCP server behind the gateway, killed and frozen; takes SHORT
  step-apps-env
  build
  suite target/apps/python/bin/python -B -m pytest -q tests/system/apps
}

trial-frameworks() { ## live objects in Express, Hono, Next.js, Django and others (root); SHORT=1 needs no root
  python_and_node
  scripts/install.sh $POSTGRES
  [[ -n $SHORT ]] || scripts/install.sh $NGINX $BALANCER_TOOLS
  tests/system/frameworks/prepare.sh
  build
  suite $PYTEST tests/system/frameworks
}

trial-orms() { ## SQLAlchemy with Alembic, and Drizzle, make and query the manual's tables
  python_and_node
  scripts/install.sh $POSTGRES
  tests/system/objects/orms/prepare.sh
  build
  $PYTEST tests/system/objects/orms
}

trial-compat() { ## open the stored data of every release
  step-tools
  python_and_node
  $CARGO nextest run --locked --workspace --test process compat::
  $PYTEST tests/system/objects/test_released_rows.py
  $PYTEST tests/system/up/test_released_*.py
}

prepare_page() {
  step-browser
  scripts/install.sh etcd-server:etcd $POSTGRES
  build --example page-hosts --example up-crowd --example up-steps
}

trial-page() { ## the operator's page in Chromium against real clusters (a quiet machine)
  prepare_page
  scripts/python-env.sh
  $PYTEST tests/system/up/test_page.py
  $NODE_TEST --test-concurrency=1 tests/system/page/objects.test.mjs tests/system/page/page.test.mjs
}
