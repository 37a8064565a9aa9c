#!/bin/sh
# Installs tools that Debian lacks into target/tools. Each argument is PACKAGE:COMMAND; commands on the PATH are kept.
# TOOLS names another folder to install into.
set -eu
prefix=${TOOLS:-$PWD/target/tools}
missing=
for item in "$@"; do
  PATH="$prefix/bin:$PATH" command -v "${item#*:}" >/dev/null || missing="$missing ${item%%:*}"
done
[ -n "$missing" ] || exit 0
command -v micromamba >/dev/null || { echo "install$missing, or micromamba to fetch them" >&2 && exit 69; }
if [ -d "$prefix" ]; then action=install; else action=create; fi
# shellcheck disable=SC2086 # words are packages
micromamba "$action" -y -q -p "$prefix" -c conda-forge $missing
