#!/usr/bin/env bash
# Switches on each bug of calls, messages, timers and tasks whose name has $1 in it, and fails unless the property test names its rule.
# It needs the patched tree of run.sh: `make trial NAME=calls-bugs`.
set -euo pipefail

BUGS=(RepeatKeepsNoError AnsweredBeforeDurable UnknownDeliveryIsDone SharedCommitDropsCancel CancelledTimerBegins)
BUGS+=(StaleAttemptWrites SharedCommitHidesCancel CancelKeepsResult MoveCutsAttempt)
BUGS+=(InboxGetsNoId InboxDeletesRowFirst InboxLeavesRow InboxForgetsBeforeDeletion InboxForgetsDuringDelivery)
read -ra test <<<"${CARGO:-cargo} test --locked --quiet --package leasehold-objects --lib --"
export CALLS_SEEDS=${CALLS_SEEDS:-2000}

CALLS_SEEDS=30 "${test[@]}" hold_under_random_faults d3_ >/dev/null || { echo "the test fails without a bug" >&2 && exit 1; }
found=0
for bug in "${BUGS[@]}"; do
  [[ $bug == *"${1:-}"* ]] || continue
  rule=$(head -n 1 "tests/bugs/$bug.patch" | cut -d : -f 1)
  case $bug in
    InboxForgetsDuringDelivery) name=d3_an_id_is_kept ;;
    Inbox*) name=d3_with_partitions ;;
    *) name=j4_hold_under_random_faults ;;
  esac
  if output=$(LEASEHOLD_BUG=$bug "${test[@]}" "$name" 2>&1) || [[ $output != *"$rule: "* ]]; then
    printf '%s\n%s was not found as %s\n' "$output" "$bug" "$rule" >&2 && exit 1
  fi
  echo "$bug: found as $rule, $(grep -o 'SEED=[0-9]*' <<<"$output" || echo "by $name")"
  found=$((found + 1))
done
((found > 0)) || { echo "no bug has ${1:-} in its name" >&2 && exit 64; }
