//! The Lua scripts of the Redis store. Redis runs one script at a time, so each is atomic.
//!
//! The constants are fragments, which the statics at the end join into scripts. In a script about one oplog, `KEYS[1]`
//! is the oplog, and `ARGV[1]` and `ARGV[2]` are the writer's epoch and executor. Each fragment's comment lists the
//! arguments after those. If a script uses the chunks, `KEYS[2]` has them and `KEYS[3]` has their order.
//!
//! # Keys
//! - The oplog is one hash, so that an append needs one read and one write. It has the entries by index, and the index
//!   of each idempotency key under `#KEY`. The record is its fields `epoch`, `executor`, `shard`, `state`, `base`,
//!   `next`, `snapshot` and `primary`. `state` is 0 for suspended, 1 for running and 2 for deleted. `primary` is where
//!   the primary layer begins, and is absent if that is `base`.
//! - The chunks are a hash from a chunk's first index to `i` and its bytes, or to `o` and its object's path.
//! - The order of the chunks is a sorted set of their first indexes, scored by their last ones.
//! - Each shard has a sorted set of its running agents, and one of its suspended agents.
//!
//! # Rules for scripts
//! Lua's numbers are floats. So epochs are compared as texts of 19 digits, and indexes are tested for equality as
//! texts.
//!
//! A script makes all checks before its first write, and a batch of appends does so for each append. A full server
//! refuses a script's first write if that needs memory, but no later one, so nothing is ever half written. A script
//! that must work on a full server therefore begins with a removal.

use redis::Script;
use std::sync::LazyLock;

/// Reads the record into `r`.
const RECORD: &str = "local r = redis.call('HMGET', KEYS[1], 'epoch', 'executor', 'state', 'next', 'base', 'shard')\n";

/// Names the calling writer, in a script about one oplog.
const CALLER: &str = "local epoch, executor = ARGV[1], ARGV[2]\n";

/// Refuses the call unless the record names the calling writer.
const FENCE: &str = "
if not r[1] then return {'absent'} end
if r[1] ~= epoch or r[2] ~= executor then return {'fenced', r[1], r[2]} end
";

/// Reads where the primary layer begins. Ordinary appends do not need that.
const PRIMARY: &str = "local primary = redis.call('HGET', KEYS[1], 'primary') or r[5]\n";

/// Refuses the call if the oplog is deleted.
const ALIVE: &str = "if r[3] == '2' then return {'absent'} end\n";

/// Claims an oplog. ARGV: the shard, the key prefix of the running sets, the agent, and the key prefix of the suspended
/// sets. Returns the next index and the newest snapshot.
const CLAIM: &str = "
local r = redis.call('HMGET', KEYS[1], 'epoch', 'executor', 'state', 'next', 'shard', 'snapshot', 'base')
if r[1] and (r[1] > ARGV[1] or (r[1] == ARGV[1] and r[2] ~= ARGV[2])) then return {'fenced', r[1], r[2]} end
if r[5] then redis.call('ZREM', ARGV[6] .. r[5], ARGV[5]) end
if r[5] and r[5] ~= ARGV[3] then redis.call('ZREM', ARGV[4] .. r[5], ARGV[5]) end
redis.call('HSET', KEYS[1], 'epoch', ARGV[1], 'executor', ARGV[2], 'shard', ARGV[3], 'state', '1',
    'next', r[4] or '1', 'base', r[7] or '1')
redis.call('ZADD', ARGV[4] .. ARGV[3], 0, ARGV[5])
return {'ok', r[4] or '1', r[6] or ''}
";

/// Begins the function `append`, which checks and writes one append of a batch. KEYS are the batch's oplogs.
///
/// For each append, ARGV has the epoch, the executor, the expected index, the number of idempotency keys, and the
/// number of arguments after those keys. Then come the keys' fields, and then the fields and values to set, with `next`
/// first. In ARGV, `at` is the append's start, `set` is its first field to set, and `past` is its end.
///
/// `pcall` makes a key of the wrong type fail only its own append. Nothing else can fail after the batch's first write.
const EACH: &str = "
local redis, ARGV, unpack = redis, ARGV, unpack
local function append(key, at, set, past)
    local epoch, executor, expected = ARGV[at], ARGV[at + 1], ARGV[at + 2]
    local r = redis.pcall('HMGET', key, 'epoch', 'executor', 'state', 'next', unpack(ARGV, at + 5, set - 1))
    if r.err then return {'damaged', r.err} end
";

/// Ends the function `append`: checks the index and the idempotency keys, and then writes everything with one command.
const APPEND: &str = "
    if r[4] ~= expected then return {'next', r[4]} end
    for i = 5, #r do
        if r[i] then return {'taken', string.sub(ARGV[at + i], 2)} end
    end
    redis.call('HSET', key, unpack(ARGV, set, past - 1))
end
";

/// The function `append` without the checks of the record and the index, so that a benchmark can measure what they
/// cost. Idempotency keys are still checked, as an SQL table's unique index would.
#[cfg(feature = "unfenced")]
const UNFENCED: &str = "
local redis, ARGV, unpack = redis, ARGV, unpack
local function append(key, at, set, past)
    local r = set > at + 5 and redis.call('HMGET', key, unpack(ARGV, at + 5, set - 1)) or {}
    for i = 1, #r do
        if r[i] then return {'taken', string.sub(ARGV[at + 4 + i], 2)} end
    end
    redis.call('HSET', key, unpack(ARGV, set + 2, past - 1))
end
";

/// Calls `append` for each oplog. Returns the number of appends, and each refusal with its append's position from 0.
const ALL: &str = "
local refused, at = {}, 1
for i = 1, #KEYS do
    local set = at + 5 + ARGV[at + 3]
    local past = set + ARGV[at + 4]
    local refusal = append(KEYS[i], at, set, past)
    if refusal then refused[#refused + 1] = {i - 1, refusal} end
    at = past
end
return {#KEYS, refused}
";

/// Reads entries. ARGV: the first index and the limit. Returns the base, the start of the primary layer, and the index
/// and bytes of each entry.
const READ: &str = "
local found = {'ok', r[5], primary}
local from = math.max(tonumber(ARGV[3]), tonumber(primary))
local past = math.min(tonumber(r[4]), from + tonumber(ARGV[4]))
while from < past do
    local fields = {}
    for i = from, math.min(past, from + 500) - 1 do fields[#fields + 1] = string.format('%.0f', i) end
    local values = redis.call('HMGET', KEYS[1], unpack(fields))
    for i = 1, #fields do
        if not values[i] then return {'hole', fields[i]} end
        found[#found + 1] = fields[i]
        found[#found + 1] = values[i]
    end
    from = from + #fields
end
return found
";

/// Looks up an idempotency key. ARGV: the key's field. Returns its index, and also the entry if that is in the primary
/// layer.
const FIND: &str = "
local at = redis.call('HGET', KEYS[1], ARGV[3])
if not at then return {'ok'} end
if tonumber(at) < tonumber(primary) then return {'ok', at} end
local value = redis.call('HGET', KEYS[1], at)
if not value then return {'hole', at} end
return {'ok', at, value}
";

/// Deletes an oplog, and leaves only its record. It frees memory first, so that a full server does not refuse it.
///
/// ARGV: the key prefix of the running sets, the agent, the key prefix of the suspended sets, and the expected index.
const DELETE: &str = "
if r[3] ~= '2' and r[4] ~= ARGV[6] then return {'next', r[4]} end
redis.call('UNLINK', KEYS[1], KEYS[2], KEYS[3])
redis.call('ZREM', ARGV[3] .. r[6], ARGV[4])
redis.call('ZREM', ARGV[5] .. r[6], ARGV[4])
redis.call('HSET', KEYS[1], 'epoch', r[1], 'executor', r[2], 'shard', r[6], 'state', '2', 'base', r[4], 'next', r[4])
return {'ok'}
";

/// Suspends an agent. ARGV is as for [`DELETE`], without the index.
const SUSPEND: &str = "
redis.call('ZREM', ARGV[3] .. r[6], ARGV[4])
redis.call('HSET', KEYS[1], 'state', '0')
redis.call('ZADD', ARGV[5] .. r[6], 0, ARGV[4])
return {'ok'}
";

/// Lists a shard's agents. KEYS: its suspended set and its running set. ARGV: the lower bound and the limit, with no
/// writer before them.
///
/// Returns the number of suspended agents, then those agents, and then the running ones.
const LIST: &str = "
local suspended = redis.call('ZRANGEBYLEX', KEYS[1], ARGV[1], '+', 'LIMIT', 0, ARGV[2])
local found = {tostring(#suspended)}
for _, agent in ipairs(suspended) do found[#found + 1] = agent end
for _, agent in ipairs(redis.call('ZRANGEBYLEX', KEYS[2], ARGV[1], '+', 'LIMIT', 0, ARGV[2])) do found[#found + 1] = agent end
return found
";

/// Moves entries into the archive layer. ARGV: the first index, the last index, the index after it, and the chunk.
/// Then come the fields of the spent idempotency keys.
///
/// `HLEN` and `ZCARD` only make the script fail before its first write if one of those keys has the wrong type.
const MOVE: &str = "
if primary ~= ARGV[3] then return {'next', primary} end
if tonumber(ARGV[4]) >= tonumber(r[4]) then return {'ok', 'short', r[4]} end
redis.call('HLEN', KEYS[2])
redis.call('ZCARD', KEYS[3])
local from, past = tonumber(ARGV[3]), tonumber(ARGV[5])
while from < past do
    local fields = {}
    for i = from, math.min(past, from + 500) - 1 do fields[#fields + 1] = string.format('%.0f', i) end
    redis.call('HDEL', KEYS[1], unpack(fields))
    from = from + #fields
end
if #ARGV > 6 then redis.call('HDEL', KEYS[1], unpack(ARGV, 7)) end
redis.call('HSET', KEYS[1], 'primary', ARGV[5])
redis.call('HSET', KEYS[2], ARGV[3], ARGV[6])
redis.call('ZADD', KEYS[3], ARGV[4], ARGV[3])
return {'ok'}
";

/// Appends a chunk straight to the archive layer.
///
/// ARGV: the expected index, the next index after the append, the newest snapshot or an empty text, the last index, and
/// the chunk. Then come the idempotency keys' fields, each with its index.
const APPEND_CHUNK: &str = "
if r[4] ~= ARGV[3] then return {'next', r[4]} end
if primary ~= ARGV[3] then return {'next', primary} end
for i = 8, #ARGV, 2 do
    if redis.call('HEXISTS', KEYS[1], ARGV[i]) == 1 then return {'taken', string.sub(ARGV[i], 2)} end
end
redis.call('HSET', KEYS[1], 'next', ARGV[4], 'primary', ARGV[4], unpack(ARGV, 8))
if ARGV[5] ~= '' then redis.call('HSET', KEYS[1], 'snapshot', ARGV[5]) end
redis.call('HSET', KEYS[2], ARGV[3], ARGV[7])
redis.call('ZADD', KEYS[3], ARGV[6], ARGV[3])
return {'ok'}
";

/// Reads chunks. ARGV: the lowest last index of a chunk, and the limit. Returns each chunk's first index, last index
/// and content.
const CHUNKS: &str = "
local found = {'ok'}
for _, first in ipairs(redis.call('ZRANGEBYSCORE', KEYS[3], ARGV[3], '+inf', 'LIMIT', 0, ARGV[4])) do
    local content = redis.call('HGET', KEYS[2], first)
    if not content then return {'hole', first} end
    found[#found + 1] = first
    found[#found + 1] = redis.call('ZSCORE', KEYS[3], first)
    found[#found + 1] = content
end
return found
";

/// Sets the key which says that lists may name objects. It begins with a removal, so that it works on a full server.
const MARK: &str = "
redis.call('DEL', KEYS[1])
redis.call('SET', KEYS[1], 1)
return {'ok'}
";

/// Reads the record and lists chunks, without a fence and without their inline bytes.
///
/// ARGV has no writer, but the least and the greatest first index, and then the greatest last index.
const CHUNK_LIST: &str = "
local r = redis.call('HMGET', KEYS[1], 'epoch', 'executor', 'primary', 'base')
if not r[1] then return {} end
local found = {r[1], r[2], r[3] or r[4]}
for _, first in ipairs(redis.call('ZRANGEBYSCORE', KEYS[3], ARGV[1], ARGV[3])) do
    if tonumber(first) >= tonumber(ARGV[1]) and tonumber(first) <= tonumber(ARGV[2]) then
        local content = redis.call('HGET', KEYS[2], first) or ''
        found[#found + 1] = first
        found[#found + 1] = redis.call('ZSCORE', KEYS[3], first)
        found[#found + 1] = string.sub(content, 1, 1) == 'o' and content or 'i'
    end
end
return found
";

fn script(parts: &[&str]) -> Script {
    Script::new(&parts.concat())
}

pub(super) static CLAIMING: LazyLock<Script> = LazyLock::new(|| script(&[CLAIM]));
pub(super) static APPENDING: LazyLock<Script> = LazyLock::new(|| script(&[EACH, FENCE, ALIVE, APPEND, ALL]));
#[cfg(feature = "unfenced")]
pub(super) static APPENDING_UNFENCED: LazyLock<Script> = LazyLock::new(|| script(&[UNFENCED, ALL]));
pub(super) static READING: LazyLock<Script> = LazyLock::new(|| script(&[CALLER, RECORD, FENCE, ALIVE, PRIMARY, READ]));
pub(super) static FINDING: LazyLock<Script> = LazyLock::new(|| script(&[CALLER, RECORD, FENCE, ALIVE, PRIMARY, FIND]));
pub(super) static DELETING: LazyLock<Script> = LazyLock::new(|| script(&[CALLER, RECORD, FENCE, DELETE]));
pub(super) static SUSPENDING: LazyLock<Script> = LazyLock::new(|| script(&[CALLER, RECORD, FENCE, ALIVE, SUSPEND]));
pub(super) static MOVING: LazyLock<Script> = LazyLock::new(|| script(&[CALLER, RECORD, FENCE, ALIVE, PRIMARY, MOVE]));
pub(super) static APPENDING_CHUNK: LazyLock<Script> =
    LazyLock::new(|| script(&[CALLER, RECORD, FENCE, ALIVE, PRIMARY, APPEND_CHUNK]));
pub(super) static READING_CHUNKS: LazyLock<Script> = LazyLock::new(|| script(&[CALLER, RECORD, FENCE, ALIVE, CHUNKS]));
pub(super) static MARKING: LazyLock<Script> = LazyLock::new(|| script(&[MARK]));
pub(super) static LISTING_CHUNKS: LazyLock<Script> = LazyLock::new(|| script(&[CHUNK_LIST]));
pub(super) static LISTING: LazyLock<Script> = LazyLock::new(|| script(&[LIST]));
