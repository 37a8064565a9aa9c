#!/bin/sh
# Breaks the deciding code one expression at a time and runs the tests that judge it: `scripts/mutants.sh [PACKAGE]`, one of model,
# actors, agents and persistence, or all of them. What survives is a missing test, except for changes to `Debug` output,
# reserved capacities and `StateRows::has_executor`, and `<=` for `<` in `call_soon`, `level`, `answered`, `append_straight`
# and the audit's `chunk`.
# `scripts/mutants.sh model SAMPLE SEED` runs only SAMPLE of the model's mutants.
set -euf
cargo=${CARGO:-cargo}

# Only the tests named are built, which is most of a mutant's time: `lib`, targets or modules below the package's tests/, or `all`; and with
# `features=…` only these backends.
features=
mutate() { # PACKAGE TESTS FILES…
  package=$1 tests=$2
  shift 2
  arguments= modules=
  for file in "$@"; do arguments="$arguments --file $package/src/$file"; done
  for test in $tests; do
    case $test in
      all) ;;
      lib) arguments="$arguments --cargo-arg=--lib" ;;
      cluster_* | oplog_*) modules="$modules|$test" ;;
      *) arguments="$arguments --cargo-arg=--test=$test" ;;
    esac
  done
  chosen='all()'
  if [ -n "$modules" ]; then
    arguments="$arguments --cargo-arg=--test=integration" chosen="kind(lib) or test(/^(${modules#|})::/)"
  fi
  if [ -n "$features" ]; then arguments="$arguments --no-default-features --features $features"; fi
  # PostgreSQL, Redis and S3 judge their own oplogs; what is mutated here is the same for all of them.
  # shellcheck disable=SC2086 # files and tests are words without blanks
  "$cargo" mutants --package "leasehold-$package" $arguments --test-tool nextest --timeout 90 --build-timeout 600 \
    --output "target/mutants/$package-$(echo "$tests" | tr ' ' +)" -- --fail-fast \
    -E "($chosen) and not test(/^oplog_.*(postgres|redis|s3)/)"
}

model() {
  mutate model all '**/*.rs'
}

actors() {
  mutate actors 'lib manager lease_holder' manager/persistence.rs manager/gate.rs
}

agents() {
  mutate agents lib agent_core.rs 'agent_core/*.rs' \
    agent_phase.rs agent_outcome.rs agent_recent.rs recovery.rs
}

persistence() {
  features=conformance,sqlite
  mutate persistence 'lib cluster_sqlite' cluster/rows.rs
  mutate persistence 'lib oplog_conformance oplog_sqlite_layers' oplog/layers/reading.rs
  features=conformance,etcd
  mutate persistence 'lib cluster_etcd' cluster/etcd/plan.rs cluster/etcd/wire.rs
  features=conformance
  mutate persistence 'lib oplog_memory oplog_conformance' oplog/memory.rs oplog/layers/layered.rs oplog/layers/sweep.rs
  features=conformance,sqlite,postgres,redis
  mutate persistence 'lib oplog_audit oplog_audit_layers' oplog/audit/check.rs oplog/audit/walk.rs
}

# Runs the model's first COUNT mutants, in the order of a hash of the seed and the mutant's name.
sample() { # COUNT SEED
  output=target/mutants/model-sample
  rm -rf "$output"
  mkdir -p "$output/mutants.out"
  "$cargo" mutants --package leasehold-model --list --colors never >"$output/all.txt"

  # `--iterate` skips the mutants in this file. `--re` cannot choose a sample: it lets every "delete field" mutant through.
  python3 -c '
import hashlib, sys
count = int(sys.argv[1])
seed = sys.argv[2]
names = sorted(sys.stdin, key=lambda name: hashlib.sha256(f"{seed} {name}".encode()).digest())
sys.stdout.writelines(names[count:])
' "$1" "$2" <"$output/all.txt" >"$output/mutants.out/previously_caught.txt"

  # An incremental build in many units compiles little more than the mutated function.
  profile=profile.dev.package.leasehold-model
  NEXTEST_PROFILE=mutants "$cargo" mutants --package leasehold-model --iterate --test-tool nextest --timeout 400 --build-timeout 1200 \
    --cargo-arg="--config=$profile.incremental=true" --cargo-arg="--config=$profile.codegen-units=256" --output "$output"
}

if [ $# -gt 1 ]; then
  [ "$1" = model ] || { echo "a sample needs PACKAGE=model" >&2 && exit 64; }
  sample "$2" "${3:-0}"
  exit
fi

case ${1:-all} in
  all) model && actors && agents && persistence ;;
  model | actors | agents | persistence) "$1" ;;
  *) echo "no such package: $1; one of model, actors, agents, persistence" >&2 && exit 64 ;;
esac
