#!/bin/sh
# Packed as bin/shard-manager and bin/shard-executor. It becomes the binary of its name, so signals reach that directly.
self=$(readlink -f "$0")
binary=${self%/*}/../libexec/${self##*/}
[ -e "$binary" ] || binary=$(node "${self%/*}/../dist/which.js" "${self##*/}") || exit
# npx passes SIGTERM only to a shell between itself and this process. That shell ends, which then counts as the signal.
if [ "${npm_lifecycle_event:-}" = npx ] && setpriv --pdeathsig TERM true 2>/dev/null; then
  exec setpriv --pdeathsig TERM "$binary" "$@"
fi
exec "$binary" "$@"
