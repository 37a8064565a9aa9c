//! The scripts: each call is one of them, or a part of one, and Redis runs one at a time.
//!
//! Keys: the oplog (a hash: the record's fields epoch, executor, shard, state, base, next, snapshot, and `primary`: where the primary
//! layer begins, if not at the base; beside them the entries by index, and the indexes by idempotency key, `#` before it: so an append
//! reads once and writes once); the archive layer's chunks (a hash from the first index to `i` with the bytes,
//! or `o` with an object's path) and their order (a sorted set of first indexes by the last ones). The running agents of a shard are a
//! sorted set of their own, and so are the suspended ones. Lua's numbers are floating: epochs are compared as texts of 19
//! digits, indexes as texts for equality. A script checks everything before its first write; one of many appends checks each before that one's. A
//! server that is full refuses a first write that takes memory, and none after it: so nothing is ever half written, and what makes room, or is needed
//! for that, begins with a removal.

use redis::Script;
use std::sync::LazyLock;

/// What a script needs of the record, KEYS\[1\].
const RECORD: &str = "local r = redis.call('HMGET', KEYS[1], 'epoch', 'executor', 'state', 'next', 'base', 'shard')\n";

/// Who asks, where a script is about one oplog.
const ASKER: &str = "local epoch, executor = ARGV[1], ARGV[2]\n";

/// The fence.
const FENCE: &str = "
if not r[1] then return {'absent'} end
if r[1] ~= epoch or r[2] ~= executor then return {'fenced', r[1], r[2]} end
";

/// Where the primary layer begins. Appends need not know.
const PRIMARY: &str = "local primary = redis.call('HGET', KEYS[1], 'primary') or r[5]\n";

const ALIVE: &str = "if r[3] == '2' then return {'absent'} end\n";

/// F1. ARGV: the shard, the running set's name without it, the agent, the suspended set's name likewise.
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

/// Appends to many oplogs, KEYS, each judged by itself. ARGV of each, one after the other: epoch, executor, expected index, how many idempotency
/// keys, how many arguments after them; the keys' fields; then what is to be set, fields with values, `next` first. A key of another type
/// is this oplog's damage alone; nothing else can fail here once there was a write.
const EACH: &str = "
local redis, ARGV, unpack = redis, ARGV, unpack
local function append(key, at, set, past)
    local epoch, executor, expected = ARGV[at], ARGV[at + 1], ARGV[at + 2]
    local r = redis.pcall('HMGET', key, 'epoch', 'executor', 'state', 'next', unpack(ARGV, at + 5, set - 1))
    if r.err then return {'damaged', r.err} end
";

/// F3. What an append writes, it writes by one command.
const APPEND: &str = "
    if r[4] ~= expected then return {'next', r[4]} end
    for i = 5, #r do
        if r[i] then return {'taken', string.sub(ARGV[at + i], 2)} end
    end
    redis.call('HSET', key, unpack(ARGV, set, past - 1))
end
";

/// The other side of a benchmark's comparison: the same without looking at the record and the index. Idempotency keys stay unique, as they do
/// in a table without the fence.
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

/// Answers how many appends it has judged, and the refusal of each that was not written, after its index from 0.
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

/// ARGV: first index, limit. Answers the base, where the primary layer begins, and entries of that.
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

/// ARGV: the key's field. Answers the index, and the entry if it is in the primary layer.
const FIND: &str = "
local at = redis.call('HGET', KEYS[1], ARGV[3])
if not at then return {'ok'} end
if tonumber(at) < tonumber(primary) then return {'ok', at} end
local value = redis.call('HGET', KEYS[1], at)
if not value then return {'hole', at} end
return {'ok', at, value}
";

/// F5. ARGV: the running set's name without its shard, the agent, the suspended set's name likewise, the expected index. Frees
/// memory first, so that a server that is full does not refuse it; what is left of the oplog is its record.
const DELETE: &str = "
if r[3] ~= '2' and r[4] ~= ARGV[6] then return {'next', r[4]} end
redis.call('UNLINK', KEYS[1], KEYS[2], KEYS[3])
redis.call('ZREM', ARGV[3] .. r[6], ARGV[4])
redis.call('ZREM', ARGV[5] .. r[6], ARGV[4])
redis.call('HSET', KEYS[1], 'epoch', r[1], 'executor', r[2], 'shard', r[6], 'state', '2', 'base', r[4], 'next', r[4])
return {'ok'}
";

/// ARGV as for a deletion, without the index.
const SUSPEND: &str = "
redis.call('ZREM', ARGV[3] .. r[6], ARGV[4])
redis.call('HSET', KEYS[1], 'state', '0')
redis.call('ZADD', ARGV[5] .. r[6], 0, ARGV[4])
return {'ok'}
";

/// Suspended and running agents of a shard, at one moment: the first ones' count, then both. KEYS: the two sets. ARGV: after whom, limit.
const LIST: &str = "
local suspended = redis.call('ZRANGEBYLEX', KEYS[1], ARGV[1], '+', 'LIMIT', 0, ARGV[2])
local found = {tostring(#suspended)}
for _, agent in ipairs(suspended) do found[#found + 1] = agent end
for _, agent in ipairs(redis.call('ZRANGEBYLEX', KEYS[2], ARGV[1], '+', 'LIMIT', 0, ARGV[2])) do found[#found + 1] = agent end
return found
";

/// ARGV: first index, last, the one after, the chunk. KEYS: beside the usual ones the chunks and their order; what is of another type fails while it
/// is counted.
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
redis.call('HSET', KEYS[1], 'primary', ARGV[5])
redis.call('HSET', KEYS[2], ARGV[3], ARGV[6])
redis.call('ZADD', KEYS[3], ARGV[4], ARGV[3])
return {'ok'}
";

/// F3, straight to the archive layer. ARGV: expected index, the one after, the newest snapshot's or nothing, last index, the chunk; keys' fields with indexes.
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

/// ARGV: an index that the first chunk holds or precedes, limit.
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

/// Notes that lists may name objects.
const MARK: &str = "
redis.call('DEL', KEYS[1])
redis.call('SET', KEYS[1], 1)
return {'ok'}
";

/// Without the fence. KEYS: record, chunks, their order. ARGV: least and greatest first index, the greatest last one.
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
pub(super) static READING: LazyLock<Script> = LazyLock::new(|| script(&[ASKER, RECORD, FENCE, ALIVE, PRIMARY, READ]));
pub(super) static FINDING: LazyLock<Script> = LazyLock::new(|| script(&[ASKER, RECORD, FENCE, ALIVE, PRIMARY, FIND]));
pub(super) static DELETING: LazyLock<Script> = LazyLock::new(|| script(&[ASKER, RECORD, FENCE, DELETE]));
pub(super) static SUSPENDING: LazyLock<Script> = LazyLock::new(|| script(&[ASKER, RECORD, FENCE, ALIVE, SUSPEND]));
pub(super) static MOVING: LazyLock<Script> = LazyLock::new(|| script(&[ASKER, RECORD, FENCE, ALIVE, PRIMARY, MOVE]));
pub(super) static APPENDING_CHUNK: LazyLock<Script> =
    LazyLock::new(|| script(&[ASKER, RECORD, FENCE, ALIVE, PRIMARY, APPEND_CHUNK]));
pub(super) static READING_CHUNKS: LazyLock<Script> = LazyLock::new(|| script(&[ASKER, RECORD, FENCE, ALIVE, CHUNKS]));
pub(super) static MARKING: LazyLock<Script> = LazyLock::new(|| script(&[MARK]));
pub(super) static LISTING_CHUNKS: LazyLock<Script> = LazyLock::new(|| script(&[CHUNK_LIST]));
pub(super) static LISTING: LazyLock<Script> = LazyLock::new(|| script(&[LIST]));
