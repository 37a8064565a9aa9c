# shellcheck shell=bash
# Fenced writes to S3, for you to port to your client library. See "Fencing" in docs/ownership/handlers.md.
#
# S3 cannot make a write to one object conditional on another. So each shard has one object, the head, that is the owner
# record and also lists the parts that hold the data. A write uploads a new part, and then adds it to the head with a
# conditional PUT. Readers ignore any part that the head does not list.
#
# - Check that your storage answers 412 to a PUT with a wrong If-Match. Fencing depends on it.
# - Make only one change to a shard at a time, and call `compact` before the head grows large.
# - Keep the head. A log of numbered objects, each created with `If-None-Match: *`, stops fencing once you delete old
#   objects, because a former owner can then create a deleted number again.
#
# The functions return 0 on success. If the store refuses, they print the recorded epoch and return 1. If the outcome is
# unknown, they return 2, and you should retry.
#
# BUCKET is the bucket's URL, REGION is its region, and KEYS is ACCESS_KEY:SECRET_KEY. Needs curl 7.84 or later.

s3() { # KEY [CURL OPTIONS]; sets status, etag and body
  body=$(curl -sS --aws-sigv4 "aws:amz:$REGION:s3" --user "$KEYS" -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
    --write-out '\n%{http_code} %header{etag}' "${@:2}" "$BUCKET/$1") || { status=failed; return; }
  read -r status etag <<<"${body##*$'\n'}"
  body=${body%$'\n'*}
}
read_head() { # SHARD; sets epoch, writer, parts, and the condition that the head is unchanged
  s3 "$1/head"
  case $status in
    200) read -r epoch writer parts <<<"$body"; unchanged="If-Match: $etag" ;;
    404) epoch=0 writer='' parts='' unchanged='If-None-Match: *' ;;
    *) return 2 ;;
  esac
}
change_head() { # SHARD EPOCH WRITER acquire|append|replace [PART]
  local kept
  for _ in {1..10}; do
    read_head "$1" || return
    [[ "$epoch $writer" == "$2 $3" || ($4 == acquire && $epoch -lt $2) ]] || { echo "$epoch"; return 1; }
    if [[ $4 == replace ]]; then kept=''; else kept=$parts; fi
    s3 "$1/head" -X PUT -H "$unchanged" --data-raw "$2 $3 $kept ${5-}"
    case $status in
      200) return 0 ;;
      409 | 412) ;; # another request came between: read the head again
      *) return 2 ;;
    esac
  done
  return 2
}
put_part() { # SHARD VALUE; sets part to a name that is never used again
  part=$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')
  s3 "$1/$part" -X PUT --data-raw "$2"
  [[ $status == 200 ]] || return 2
}
acquire() { # SHARD EPOCH WRITER
  change_head "$1" "$2" "$3" acquire
}
load() { # SHARD; prints the parts, oldest first
  read_head "$1" || return
  for part in $parts; do
    s3 "$1/$part"
    [[ $status == 200 ]] || return 2
    printf '%s\n' "$body"
  done
}
write() { # SHARD EPOCH WRITER VALUE
  put_part "$1" "$4" && change_head "$1" "$2" "$3" append "$part"
}
compact() { # SHARD EPOCH WRITER SNAPSHOT; the snapshot replaces all parts
  put_part "$1" "$4" && change_head "$1" "$2" "$3" replace "$part" || return
  for part in $parts; do s3 "$1/$part" -X DELETE; done
}
