#!/bin/sh
# Puts one platform's binaries into a folder, checked for a release: `release-binaries.sh PLATFORM FOLDER`.
set -eu
cd "$(dirname "$0")/.."
export LEASEHOLD_PROFILE="${LEASEHOLD_PROFILE:-shipped}"
. scripts/dist-common.sh
[ $# = 2 ] || fail 64 "usage: $0 PLATFORM FOLDER"

describe "$1"
if [ -z "$given" ] && [ "$libc" = glibc ]; then
  has_micromamba || fail 69 "a release needs micromamba, to fetch a C toolchain with glibc $MAX_GLIBC"
fi
stage_binaries "$1" "$2"
[ "$os" != linux ] || check_portable "$1" "$2"
