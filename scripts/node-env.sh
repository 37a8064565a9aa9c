#!/usr/bin/env bash
# Makes sure of Node.js 20 or later, installs the pinned packages, and builds clients/typescript into dist/ (the package)
# and build/ (examples, tests, benchmark). Steps that are up to date are skipped. Then runs its arguments, if any, with
# that Node.js on the PATH: `scripts/node-env.sh node FILE`. Node.js is also linked as target/node/bin/node.
set -euo pipefail
root=$(cd -P "$(dirname "$0")/.." && pwd)
package=$root/clients/typescript
bin=$root/target/node/bin
modules=$root/target/node/packages

usable() { command -v npm >/dev/null && node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)' 2>/dev/null; }

install_node() {
  [[ -z ${NO_INSTALL:-} ]] || exit 69
  from=$(scripts/install-node.sh)
  # The wheel's `node` is a Python script, which would stand between a test and its signals.
  ln -sf "$("$from/node" -p process.execPath)" "$bin/node"
  ln -sf "$from/npm" "$from/npx" "$bin"
}

# Runs `$3…` unless the file `$1` holds the digest `$2`.
unless_done() {
  [[ -e $1 && $(<"$1") == "$2" ]] || { "${@:3}" && echo "$2" >"$1"; }
}
digest() { find "$@" -type f -print0 | sort -z | xargs -0 cksum | cksum; }

# The packages live under target/, which the checks that walk the tree skip.
install_packages() {
  [[ -z ${NO_INSTALL:-} ]] || exit 69
  mkdir -p "$modules" && cp package.json package-lock.json .npmrc "$modules" && npm ci --prefix "$modules" --loglevel=error
}

build() {
  node_modules/.bin/tsc -p tsconfig.json && rm -rf build/test && node_modules/.bin/tsc -p tsconfig.dev.json &&
    cp examples/*.html build/examples
}

prepare() {
  cd "$root"
  mkdir -p "$bin"
  exec 9>target/node/lock
  flock 9
  if ! PATH=$bin:$PATH usable || [[ ! -e $bin/node ]]; then
    rm -f "$bin"/{node,npm,npx}
    if usable; then ln -s "$(node -p process.execPath)" "$bin/node"; else install_node; fi
  fi
  export PATH=$bin:$PATH
  cd "$package"
  unless_done "$modules/node_modules/.installed" "$(digest package.json package-lock.json)" install_packages
  [[ -L node_modules ]] || { rm -rf node_modules && ln -s ../../target/node/packages/node_modules .; }
  [[ -d dist ]] || rm -rf build
  unless_done build/.built "$(digest src examples test bench ./*.json)" build
}

(prepare) >&2
(($# == 0)) || PATH=$bin:$PATH exec "$@"
