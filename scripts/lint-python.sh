#!/usr/bin/env bash
# Runs ruff on every Python file that ruff.toml does not exempt, and mypy on those of them that are not tests, and on tests/drift.
# examples/applications needs other packages, so `make trial NAME=apps` checks its types: `lint-python.sh ENVIRONMENT FILE…`.
# examples/frameworks needs Django, so only ruff reads it. `make trial NAME=frameworks` runs it.
set -euo pipefail
cd -P "$(dirname "$0")/.."

readonly RUFF=0.17.8 MYPY=2.5.0
tools=target/python-lint-$RUFF-$MYPY
if [[ ! -e $tools/installed ]]; then
  [[ -z ${NO_INSTALL:-} ]] || exit 69
  # Debian's Python comes without it.
  python3 -c 'import ensurepip' 2>/dev/null || scripts/install.sh python3-venv:/usr/share/doc/python3-venv
  python3 -m venv --clear "$tools"
  "$tools/bin/python" -m pip install --quiet --disable-pip-version-check "ruff==$RUFF" "mypy==$MYPY"
  touch "$tools/installed"
fi

# A checked file may import and call exempt ones. Other packages come from the environment `$1`.
check_types() {
  "$tools/bin/python" -m mypy --strict --allow-untyped-calls --follow-imports=silent \
    --python-executable="$1/bin/python" --cache-dir="$(dirname "$1")/mypy" "${@:2}"
}
if (($# > 0)); then
  check_types "$@"
  exit
fi

found=$("$tools/bin/ruff" check --show-files)
files=() sources=()
while read -r file; do
  file=${file#"$PWD"/}
  [[ $file == *.py || $file == *.pyi ]] || continue
  files+=("$file")
  [[ $file != examples/applications/* && $file != examples/frameworks/* ]] || continue
  [[ /$file == */tests/* && $file != tests/drift/* ]] || sources+=("$file")
done <<<"$found"

((${#files[@]} == 0)) || "$tools/bin/ruff" check "${files[@]}"
scripts/python-env.sh
((${#sources[@]} == 0)) || check_types target/python "${sources[@]}"
