#!/usr/bin/env bash
# Runs ruff on every Python file that ruff.toml does not exempt, and mypy on those of them that are not tests.
set -euo pipefail
cd -P "$(dirname "$0")/.."

readonly RUFF=0.17.8 MYPY=2.5.0
tools=target/python-lint-$RUFF-$MYPY
if [[ ! -e $tools/installed ]]; then
  # Debian's Python comes without it.
  python3 -c 'import ensurepip' 2>/dev/null || scripts/install.sh python3-venv:/usr/share/doc/python3-venv
  python3 -m venv --clear "$tools"
  "$tools/bin/python" -m pip install --quiet --disable-pip-version-check "ruff==$RUFF" "mypy==$MYPY"
  touch "$tools/installed"
fi

found=$("$tools/bin/ruff" check --show-files)
files=() sources=()
while read -r file; do
  file=${file#"$PWD"/}
  [[ $file == *.py || $file == *.pyi ]] || continue
  files+=("$file")
  [[ /$file == */tests/* ]] || sources+=("$file")
done <<<"$found"

((${#files[@]} == 0)) || "$tools/bin/ruff" check "${files[@]}"
# A checked file may import and call exempt ones. Other packages come from the environment of the examples.
scripts/python-env.sh
((${#sources[@]} == 0)) || "$tools/bin/python" -m mypy --strict --allow-untyped-calls --follow-imports=silent \
  --python-executable=target/python/bin/python --cache-dir=target/mypy "${sources[@]}"
