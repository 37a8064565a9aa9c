#!/usr/bin/env bash
# `test-all.sh TARGET…` runs these make targets in turn, also after a failure, and lists the results.
# A target that has passed on the same code is not run again, so a run that was cut off goes on where it was.
# RUN names the run instead of the code, to go on with it after a change.
set -euo pipefail

code() { { git rev-parse 'HEAD^{tree}' && git diff HEAD && git ls-files -z --others --exclude-standard | xargs -0r cksum; } | sha256sum; }
run=${RUN:-$(code | cut -c 1-12)}
readonly folder=target/test-all/$run
mkdir -p "$folder"

failed=() number=0
for target in "$@"; do
  printf '\n== %s (%d of %d)\n' "$target" $((++number)) $#
  [[ -e $folder/$target.passed ]] && echo "It has passed in this run." && continue
  began=$SECONDS
  if "${MAKE:-make}" --no-print-directory "$target" 2>&1 | tee "$folder/$target.log"; then
    echo "$((SECONDS - began)) s" >"$folder/$target.passed"
  else
    failed+=("$target")
  fi
done

printf '\n== results of the run %s\n' "$run"
for target in "$@"; do
  if [[ -e $folder/$target.passed ]]; then result="passed in $(<"$folder/$target.passed")"; else result="FAILED, see $folder/$target.log"; fi
  printf '%-22s %s\n' "$target" "$result"
done
echo "$(($# - ${#failed[@]})) passed, ${#failed[@]} failed"
((${#failed[@]} == 0))
