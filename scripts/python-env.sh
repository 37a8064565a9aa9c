#!/usr/bin/env bash
# Makes target/python: a virtual environment with the pinned packages of the examples and tests. It imports leasehold
# from clients/python/src and the tests' packages from tests/, as editable installs do. It does nothing if that is up
# to date. `python-env.sh FOLDER REQUIREMENTS` makes another.
set -euo pipefail
cd -P "$(dirname "$0")/.."

readonly venv=${1:-target/python} requirements=${2:-clients/python/requirements-dev.txt}
mkdir -p "$(dirname "$venv")"
exec 9>"$venv.lock"
if command -v flock >/dev/null; then flock --wait 600 9; fi

wanted=$(pwd && python3 -V && cat "$requirements" scripts/python-env.sh)
[[ -x $venv/bin/python && -e $venv/installed && $(<"$venv/installed") == "$wanted" ]] && exit
[[ -z ${NO_INSTALL:-} ]] || exit 69

# Debian's Python comes without it.
python3 -c 'import ensurepip' 2>/dev/null || scripts/install.sh python3-venv:/usr/share/doc/python3-venv
rm -f "$venv/installed"
# New pins alone are installed in place, so that programs that use the environment keep running.
if [[ $("$venv/bin/python" -V 2>/dev/null) != "$(python3 -V)" ]]; then python3 -m venv --clear "$venv"; fi
"$venv/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile --no-deps --requirement "$requirements"
packages=$("$venv/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
printf '%s\n' "$PWD/clients/python/src" "$PWD/tests" >"$packages/leasehold.pth"
# Tests start hundreds of processes, and each would compile its imports. This keeps the bytecode out of the sources.
echo 'import os, sys; sys.pycache_prefix, sys.dont_write_bytecode = os.path.join(sys.prefix, "cache"), False' >"$packages/cache.pth"
echo "$wanted" >"$venv/installed"
