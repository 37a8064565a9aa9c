#!/usr/bin/env bash
# `test-all.sh FILE` runs make with each line of the file in turn, also after a failure, and lists the results.
# A line that has passed on the same code is not run again, so a run that was cut off goes on where it was.
# RUN names the run instead of the code, to go on with it after a change.
set -euo pipefail

code() { { git rev-parse 'HEAD^{tree}' && git diff HEAD && git ls-files -z --others --exclude-standard | xargs -0r cksum; } | sha256sum; }
run=${RUN:-$(code | cut -c 1-12)}
readonly folder=target/test-all/$run
mkdir -p "$folder"

lines=$(grep -v '^#' "${1:?usage: test-all.sh FILE}")
mapfile -t checks <<<"$lines"
# The start of the names of a check's files.
stem() { echo "$folder/${1/ NAME=/-}"; }

failed=() number=0
for check in "${checks[@]}"; do
  printf '\n== %s (%d of %d)\n' "$check" $((++number)) ${#checks[@]}
  [[ -e $(stem "$check").passed ]] && echo "It has passed in this run." && continue
  began=$SECONDS
  if "${MAKE:-make}" --no-print-directory $check 2>&1 | tee "$(stem "$check").log"; then
    echo "$((SECONDS - began)) s" >"$(stem "$check").passed"
  else
    failed+=("$check")
  fi
done

printf '\n== results of the run %s\n' "$run"
for check in "${checks[@]}"; do
  file=$(stem "$check")
  if [[ -e $file.passed ]]; then result="passed in $(<"$file.passed")"; else result="FAILED, see $file.log"; fi
  printf '%-27s %s\n' "$check" "$result"
done
echo "$((${#checks[@]} - ${#failed[@]})) passed, ${#failed[@]} failed"
((${#failed[@]} == 0))
