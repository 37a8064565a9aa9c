#!/usr/bin/env bash
# What the image `postgres` does with POSTGRES_USER, POSTGRES_PASSWORD and /docker-entrypoint-initdb.d.
set -euo pipefail
if [[ ! -e $PGDATA/PG_VERSION ]]; then
  initdb --no-sync --encoding=UTF8 --username="$POSTGRES_USER" --pwfile=<(echo "$POSTGRES_PASSWORD")
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
  echo "CREATE DATABASE $POSTGRES_USER" | postgres --single postgres
  cat /docker-entrypoint-initdb.d/*.sql | postgres --single "$POSTGRES_USER"
fi
exec postgres -c listen_addresses='*'
