#!/usr/bin/env bash
# Installs the pinned packages of `make trial NAME=frameworks` in target/frameworks.
set -euo pipefail
cd -P "$(dirname "$0")/../../.."
readonly project=target/frameworks/node

scripts/python-env.sh target/frameworks/python tests/system/frameworks/requirements.txt
scripts/node-project.sh $project tests/system/frameworks

# Next.js would bundle a linked package, so this one is copied, as an installation does.
rm -rf $project/node_modules/leasehold
mkdir $project/node_modules/leasehold
cp -r clients/typescript/{package.json,dist} $project/node_modules/leasehold
