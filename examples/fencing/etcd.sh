# shellcheck shell=bash
# Fenced writes to etcd, for you to port to your client library. See "Fencing" in docs/ownership/handlers.md.
#
# The functions return 0 on success. If the store refuses, they print the recorded epoch and return 1. If the outcome is
# unknown, they return 2, and you should retry.

quoted() { # `etcdctl txn` splits lines at spaces and quotes, so every byte is escaped
  printf '"%s"' "$(printf %s "$1" | od -An -v -tx1 | tr -d '\n' | sed 's/ /\\x/g')"
}
put_if() { # CONDITION KEY VALUE; returns 1 if the condition is false
  local answer
  answer=$(printf '%s\n\nput -- %s %s\n\n\n' "$1" "$(quoted "$2")" "$(quoted "$3")" | etcdctl txn) || return 2
  [[ $answer == SUCCESS* ]]
}
read_owner() { # SHARD; sets owner to EPOCH/WRITER, and epoch
  owner=$(etcdctl get "owner/$1" --print-value-only) || return 2
  epoch=${owner%%/*} epoch=${epoch:-0}
}
acquire() { # SHARD EPOCH WRITER
  local owner epoch unchanged
  for _ in {1..10}; do
    read_owner "$1" || return
    [[ $epoch -lt $2 || $owner == "$2/$3" ]] || { echo "$epoch"; return 1; }
    unchanged="value(\"owner/$1\") = \"$owner\""
    [[ $owner ]] || unchanged="create(\"owner/$1\") = \"0\""
    put_if "$unchanged" "owner/$1" "$2/$3" && return
  done
  return 2
}
write() { # SHARD EPOCH WRITER KEY VALUE
  local owner epoch
  put_if "value(\"owner/$1\") = \"$2/$3\"" "data/$1/$4" "$5"
  case $? in
    1) read_owner "$1" || return; echo "$epoch"; return 1 ;;
    2) return 2 ;;
  esac
}
