#!/usr/bin/env bash
# Installs the pinned packages of `make trial NAME=apps` in target/apps, and checks the types of the applications. Their
# TypeScript and JavaScript files are copied into a project there, as a user would copy them.
set -euo pipefail
cd -P "$(dirname "$0")/../../.."
readonly project=target/apps/node

scripts/install.sh postgresql-15:/usr/lib/postgresql/15/bin/initdb
scripts/python-env.sh target/apps/python tests/system/apps/requirements.txt
# Without its bytecode, each start of the SDK takes seconds.
target/apps/python/bin/python -m compileall -q target/apps/python/lib

# Hocuspocus needs Node.js 22.
node=$(scripts/node-env.sh node -p 'parseInt(process.versions.node) >= 22 ? process.execPath : ""')
[[ -n $node ]] || node=$("$(scripts/install-node.sh)/node" -p process.execPath)
mkdir -p $project/bin
ln -sf "$node" $project/bin/node
export PATH=$PWD/$project/bin:$PWD/target/node/bin:$PATH

rm -rf $project/{*.ts,*.mjs,build}
cp examples/applications/*.ts tests/system/apps/*.{ts,mjs,json} clients/typescript/.npmrc $project
if ! cmp -s $project/package-lock.json $project/node_modules/.installed; then
  npm ci --prefix $project --loglevel=error
  cp $project/package-lock.json $project/node_modules/.installed
fi
ln -sfn "$PWD/clients/typescript" $project/node_modules/leasehold

clients/typescript/node_modules/.bin/tsc -p $project
scripts/lint-python.sh target/apps/python examples/applications/*.py
