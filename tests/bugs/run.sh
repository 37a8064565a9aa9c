#!/usr/bin/env bash
# Applies every patch of this folder to a copy of the tree, and runs a command there. See "Planted bugs" in docs/internals/testing.md.
set -euo pipefail
cd -P "$(dirname "$0")/../.."
(($# > 0)) || { echo "usage: tests/bugs/run.sh COMMAND…" >&2 && exit 64; }

work=$(realpath -m "${CARGO_TARGET_DIR:-target}/bugs")
rm -rf "$work/new"
mkdir -p "$work/new"
git ls-files -z --cached --others --exclude-standard |
  tar --create --null --ignore-failed-read --files-from=- | tar --extract --touch --directory="$work/new"

cd "$work/new"
for patch in tests/bugs/*.patch; do
  # Without the ceiling, git would take the copy for a folder of the checkout.
  GIT_CEILING_DIRECTORIES=$work git apply --unidiff-zero "$patch" || { echo "$patch does not apply" >&2 && exit 1; }
done

# What is as in the last copy keeps its time, so that cargo builds only what changed. Build scripts watch folders too.
find . -mindepth 1 ! -type l -print0 | while IFS= read -r -d '' path; do
  if diff --brief --recursive "$path" "../tree/$path" &>/dev/null; then touch --reference="../tree/$path" "$path"; fi
done
cd "$work"
rm -rf tree
mv new tree

# In the checkout's target folder, cargo would take the patched crates for the real ones.
cd tree
CARGO_TARGET_DIR=$work/build exec "$@"
