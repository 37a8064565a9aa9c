# The options, commands and tools that the files in this folder share. scripts/run.sh reads them all.
# A variable that holds several words is used without quotes.

# The last release, 0.1.7.
LAST_RELEASE=bca6801c

CARGO=${CARGO:-cargo}
# A folder of binaries to use instead of building them.
BIN=${BIN:-}
# Choose a part of the work, as in `make bench ONLY="renewal_vs_bare_tonic admission_ns"`.
ONLY=${ONLY:-}
ROWS=${ROWS:-}
SHORT=${SHORT:-}
# How many rows of a demo run at once.
JOBS=${JOBS:-}
# The seed of a random run, and how many seeds run.
SEED=${SEED:-0}
N=${N:-200}
# The Python suites mostly wait, so several processes share their files. WORKERS=0 runs them in one.
WORKERS=${WORKERS:-3}
# Cargo's profile for optimised binaries. PROFILE=release measures an install from source, and builds sooner.
PROFILE=${PROFILE:-shipped}
# Whether the managers are witnesses: on or off. Empty: the default of that demo or trial.
WITNESSES=${WITNESSES:-}

TARGET=${CARGO_TARGET_DIR:-target}
BINARIES=${BIN:-$TARGET/debug}
OPTIMISED=${BIN:-$TARGET/$PROFILE}

PYTHON="target/python/bin/python -B"
PYTEST="$PYTHON -m pytest -q"
PYTEST_SHARED="$PYTEST -n $WORKERS --dist=loadfile"
NODE_TEST="scripts/node-env.sh node --test --test-reporter=spec"

# Arguments of scripts/install.sh.
POSTGRES=postgresql-15:/usr/lib/postgresql/15/bin/initdb
PGBOUNCER=pgbouncer:/usr/sbin/pgbouncer
NGINX=nginx-light:/usr/sbin/nginx
BALANCER_TOOLS="haproxy:/usr/sbin/haproxy iproute2:ip iptables:iptables"
UNIT_TOOLS="$POSTGRES $BALANCER_TOOLS"

fail() {
  echo "$2" >&2
  exit "$1"
}

[[ $WITNESSES =~ ^(on|off|)$ ]] || fail 64 "WITNESSES must be on or off, not $WITNESSES"

# Huge pages make the compiler about a tenth faster.
compile() {
  MALLOC_CONF=thp:always,metadata_thp:always $CARGO "$@"
}

# Builds the binaries, and what the arguments add. With this feature, the binaries and the tests share one build.
build_always() {
  step-protoc
  compile build --locked --features development --bins "$@"
}

# The same, unless BIN is set.
build() {
  [[ -n $BIN ]] || build_always "$@"
}

# Fills the folder OPTIMISED, unless BIN is set.
build_optimised() {
  [[ -z $BIN ]] || return 0
  step-protoc
  compile build --locked --profile "$PROFILE" --bins "$@"
}

# Prints the folder with the last release's binaries. OLD_BIN names one to use instead of building them.
last_release_binaries() {
  if [[ -n ${OLD_BIN:-} ]]; then
    echo "$OLD_BIN"
  else
    tests/release/upgrade/build-release.sh $LAST_RELEASE
  fi
}

python_and_node() {
  scripts/python-env.sh
  scripts/node-env.sh
}

# `cargo_tool NAME` installs cargo-NAME if it is missing.
cargo_tool() {
  $CARGO "$1" --version >/dev/null 2>&1 || $CARGO install "cargo-$1" --locked
}

need_citus() {
  [[ -n ${CITUS:-} && -f $("$CITUS/bin/pg_config" --sharedir)/extension/citus.control ]] ||
    fail 64 "CITUS must name the folder of a PostgreSQL installation that has bin/pg_config and the extension citus"
}
