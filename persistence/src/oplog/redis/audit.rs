//! The audit's access to a cluster's oplogs in Redis. It reads them without a fence.

use super::chunks::chunk;
use super::link::{Effect, Link, Place};
use super::trust;
use super::values::{self, Answer, HEAD, corrupt, decode};
use super::{MAX_EXACT_IN_LUA, Settings, epoch, key_field};
use crate::oplog::audit::{AgentStatus, ChunkPage, Damage, Depth, OplogAudit, Page, Read, Record};
use crate::oplog::{EntryIndex, Error, MAX_KEY_BYTES, Writer};
use async_trait::async_trait;
use leasehold_model::secret::without_password;
use leasehold_model::{AgentId, ClusterName, ShardId};
use redis::{AsyncConnectionConfig, Cmd, Script};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, LazyLock};
use tokio::sync::OnceCell;

/// How many calls run concurrently on the one connection.
const WIDTH: usize = 16;
/// Keys that the server looks at for one step of a scan.
const SCANNED: u32 = 1000;
/// How many fields of an oplog the server looks at in one step of a scan.
const FIELDS: u32 = 500;

/// Reads a record and a page of its entries atomically.
///
/// KEYS: the oplog. ARGV: the first index, the limit, the most bytes of an entry, the key prefixes of the running and
/// the suspended sets, and the agent.
///
/// Returns the twelve values that [`record`] decodes, of which the last is where the next page begins. Then come the
/// index, size and bytes of each entry.
static PAGE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "
if redis.call('EXISTS', KEYS[1]) == 0 then return {} end
local r = redis.call('HMGET', KEYS[1], 'epoch', 'executor', 'shard', 'state', 'base', 'next', 'snapshot')
local found, fields_of_record = {}, 0
for i = 1, 7 do
    found[i] = r[i] or ''
    if r[i] then fields_of_record = fields_of_record + 1 end
end
local archived = redis.call('HGET', KEYS[1], 'primary')
if archived then fields_of_record = fields_of_record + 1 end
found[8] = tostring(redis.call('HLEN', KEYS[1]) - fields_of_record)
found[9] = redis.call('ZSCORE', ARGV[4] .. found[3], ARGV[6]) and '1' or '0'
found[10] = redis.call('ZSCORE', ARGV[5] .. found[3], ARGV[6]) and '1' or '0'
found[11] = archived or found[5]
local primary, next = tonumber(found[11]), tonumber(found[6])
if not (primary and next) then found[12] = '' return found end
local from = math.max(tonumber(ARGV[1]), primary)
local past = math.min(next, from + tonumber(ARGV[2]))
found[12] = past < next and string.format('%.0f', past) or ''
while from < past do
    local fields = {}
    for i = from, math.min(past, from + 500) - 1 do fields[#fields + 1] = string.format('%.0f', i) end
    local values = redis.call('HMGET', KEYS[1], unpack(fields))
    for i = 1, #fields do
        if values[i] then
            found[#found + 1] = fields[i]
            found[#found + 1] = tostring(#values[i])
            found[#found + 1] = string.sub(values[i], 1, tonumber(ARGV[3]))
        end
    end
    from = from + #fields
end
return found
",
    )
});

/// One step of a scan for fields that do not belong in an oplog. An entry belongs there if its index is in the primary
/// layer. An idempotency key belongs there if it points to an index of the present life.
///
/// KEYS: the oplog. ARGV: the scan's cursor, and the number of fields. Returns the next cursor, and the stray field if
/// it found one.
static STRAY: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "
local r = redis.call('HMGET', KEYS[1], 'base', 'next', 'primary')
local base, next = tonumber(r[1]), tonumber(r[2])
local primary = tonumber(r[3] or r[1])
if not (base and next and primary) then return {'0'} end
local record = {epoch = 1, executor = 1, shard = 1, state = 1, base = 1, next = 1, snapshot = 1, primary = 1}
local step = redis.call('HSCAN', KEYS[1], ARGV[1], 'COUNT', ARGV[2])
for i = 1, #step[2], 2 do
    local field = step[2][i]
    if not record[field] then
        local least, told = primary, field
        if string.sub(field, 1, 1) == '#' then least, told = base, step[2][i + 1] end
        local at = tonumber(told)
        if not (at and at >= least and at < next and string.format('%.0f', at) == told) then return {'0', field} end
    end
end
return {step[1]}
",
    )
});

/// Reads a page of an oplog's chunks.
///
/// KEYS: the oplog, its chunks and their order. ARGV: the lowest last index of a chunk, and the limit. Returns where
/// the present life and the primary layer begin, and then each chunk's first index, last index and content. A missing
/// content is empty.
static CHUNKS: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "
local r = redis.call('HMGET', KEYS[1], 'base', 'primary')
if not r[1] then return {} end
local found = {r[1], r[2] or r[1]}
for _, first in ipairs(redis.call('ZRANGEBYSCORE', KEYS[3], ARGV[1], '+inf', 'LIMIT', 0, ARGV[2])) do
    found[#found + 1] = first
    found[#found + 1] = redis.call('ZSCORE', KEYS[3], first)
    found[#found + 1] = redis.call('HGET', KEYS[2], first) or ''
end
return found
",
    )
});

/// Replaces the record's writer. KEYS: the oplog. ARGV: the expected epoch and executor, and then the new ones.
static CLEAR: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "
local r = redis.call('HMGET', KEYS[1], 'epoch', 'executor')
if r[1] ~= ARGV[1] or r[2] ~= ARGV[2] then return {'0'} end
redis.call('HSET', KEYS[1], 'epoch', ARGV[3], 'executor', ARGV[4])
return {'1'}
",
    )
});

/// The oplogs of one cluster. Executors may be using them.
pub struct RedisAudit {
    place: Arc<Place>,
    link: Link,
    prefix: String,
    /// The names of all oplogs. They are scanned once and sorted here, because Redis scans in no order.
    names: OnceCell<BTreeSet<String>>,
}

impl fmt::Debug for RedisAudit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisAudit").field("place", &self.place.name).finish_non_exhaustive()
    }
}

impl RedisAudit {
    /// Opens the oplogs of `cluster` at `url`. This creates nothing in the server.
    ///
    /// # Errors
    /// [`Error::Invalid`] when the URL, the credentials or the server are not right, or the cluster has no oplogs
    /// there; [`Error::Unavailable`] when the server is away.
    pub async fn open(url: &str, cluster: &ClusterName, settings: Settings) -> Result<Self, Error> {
        let client = trust::client(url, settings.ca_file.as_deref())?;
        let prefix = format!("leasehold:{cluster}:");
        let name = format!("Redis {}, cluster {cluster}", without_password(url));
        let schema = format!("{prefix}schema");
        // An audit acknowledges no write.
        let place = Arc::new(Place { client, settings, name, schema, allows_unsynced: true });

        require_schema_key(&place).await?;
        let link = Link::new(Arc::clone(&place));
        link.open().await?;
        Ok(Self { place, link, prefix, names: OnceCell::new() })
    }

    fn key(&self, name: &str, what: &str) -> String {
        format!("{}{{{name}}}:{what}", self.prefix)
    }

    async fn all(&self) -> Result<&BTreeSet<String>, Error> {
        self.names.get_or_try_init(|| self.scan()).await
    }

    async fn scan(&self) -> Result<BTreeSet<String>, Error> {
        let before = format!("{}{{", self.prefix);
        let after = "}:oplog";
        let mut names = BTreeSet::new();
        let mut cursor = "0".to_owned();
        loop {
            let mut ask = Cmd::new();
            ask.arg("SCAN").arg(&cursor).arg("MATCH").arg(format!("{before}*{after}")).arg("COUNT").arg(SCANNED);
            let (next, keys): (String, Vec<Vec<u8>>) = self.link.read(&ask, &self.place.name).await?;
            for key in keys {
                // A name that is not UTF-8 is kept in a lossy form, so that the check of its page reports it.
                let key = String::from_utf8_lossy(&key).into_owned();
                let name = key.strip_prefix(&before).and_then(|rest| rest.strip_suffix(after));
                names.extend(name.map(str::to_owned));
            }
            if next == "0" {
                return Ok(names);
            }
            cursor = next;
        }
    }

    /// An entry or a key that does not belong to the oplog, if there is one.
    async fn stray(&self, name: &str, place: &str) -> Result<Option<String>, Error> {
        let mut at = b"0".to_vec();
        loop {
            let mut call = STRAY.prepare_invoke();
            call.key(self.key(name, "oplog")).arg(at).arg(FIELDS);
            match self.link.call(Effect::Reads, &call, place).await?.as_slice() {
                [_, field] => {
                    let field = String::from_utf8_lossy(field);
                    return Ok(Some(format!("field {field:?} is neither its record's nor one of its entries or keys")));
                }
                [next] if next != b"0" => at = next.clone(),
                _ => return Ok(None),
            }
        }
    }
}

/// Fails if the cluster has never stored anything here. This uses its own connection, because opening a `Link` would
/// create the key `schema`, which is the key that this looks for.
async fn require_schema_key(place: &Place) -> Result<(), Error> {
    let Place { client, settings, name, schema, .. } = place;
    let limit = settings.connect_timeout;
    let config = AsyncConnectionConfig::new().set_connection_timeout(Some(limit)).set_response_timeout(Some(limit));
    let connected = client.last().get_multiplexed_async_connection_with_config(&config).await;
    let mut connection = connected.map_err(|error| place.unopened(&error))?;
    let found = Cmd::new().arg("EXISTS").arg(schema).query_async::<u64>(&mut connection).await;
    match found.map_err(|error| place.unopened(&error))? {
        0 => Err(Error::Invalid(format!("{name}: this cluster has no oplogs here (there is no key {schema})"))),
        _ => Ok(()),
    }
}

#[async_trait]
impl OplogAudit for RedisAudit {
    fn place(&self) -> String {
        self.place.name.clone()
    }

    fn width(&self) -> usize {
        WIDTH
    }

    async fn faults(&self) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    async fn count(&self) -> Result<u64, Error> {
        Ok(self.all().await?.len() as u64)
    }

    async fn names(&self, after: Option<&str>, limit: u32) -> Result<Vec<String>, Error> {
        let from = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.to_owned()));
        let names = self.all().await?.range((from, Bound::Unbounded));
        Ok(names.take(limit as usize).cloned().collect())
    }

    async fn page(&self, name: &str, from: EntryIndex, depth: Depth, limit: u32) -> Result<Option<Page>, Error> {
        let part = match depth {
            Depth::Heads => HEAD + MAX_KEY_BYTES,
            Depth::Bodies => usize::MAX >> 12,
        };

        let mut call = PAGE.prepare_invoke();
        call.key(self.key(name, "oplog"));
        call.arg(from.0).arg(limit).arg(part);
        call.arg(format!("{}running:", self.prefix)).arg(format!("{}suspended:", self.prefix)).arg(name);
        let place = format!("{}: oplog {name:?}", self.place.name);
        let reply = self.link.call(Effect::Reads, &call, &place).await?;

        let Some((head, rest)) = reply.split_first_chunk::<12>() else {
            return if reply.is_empty() { Ok(None) } else { Err(corrupt(&place, "a script answered nonsense")) };
        };

        let mut record = record(name, head, &place).map_err(|error| Damage::record(&error));
        let more = if head[11].is_empty() { None } else { Some(values::index(&head[11], &place)?) };
        // With the last page, also look for stray fields.
        if let (Ok(record), None) = (&mut record, more) {
            record.faults.extend(self.stray(name, &place).await?);
        }

        let entries = rest.chunks_exact(3).map(|part| read(part, depth, &place)).collect();
        Ok(Some(Page { record, entries, more, source: 0 }))
    }

    async fn chunks(&self, name: &str, from: EntryIndex, limit: u32) -> Result<Option<ChunkPage>, Error> {
        let mut call = CHUNKS.prepare_invoke();
        call.key(self.key(name, "oplog")).key(self.key(name, "chunks")).key(self.key(name, "chunk-order"));
        call.arg(from.0.min(MAX_EXACT_IN_LUA)).arg(limit);
        let place = format!("{}: oplog {name:?}", self.place.name);
        let reply = self.link.call(Effect::Reads, &call, &place).await?;
        let [base, primary_from, listed @ ..] = reply.as_slice() else { return Ok(None) };

        let last = |part: &[Vec<u8>]| values::index(&part[1], &place).map_or(0, |last| last.0);
        let chunks = listed.chunks_exact(3).map(|part| {
            let chunk = chunk([&part[0], &part[1], &part[2]], &place);
            chunk.map_err(|error| Damage::entry(last(part), &error))
        });
        let base = values::index(base, &place)?;
        let primary_from = values::index(primary_from, &place)?;
        Ok(Some(ChunkPage { base, primary_from, chunks: chunks.collect(), source: 0 }))
    }

    async fn positions(&self, name: &str, keys: &[&str]) -> Result<Vec<Option<EntryIndex>>, Error> {
        let mut ask = Cmd::new();
        ask.arg("HMGET").arg(self.key(name, "oplog"));
        for key in keys {
            ask.arg(key_field(key));
        }
        let place = format!("{}: oplog {name:?}", self.place.name);
        let found: Vec<Option<Vec<u8>>> = self.link.read(&ask, &place).await?;
        found.into_iter().map(|at| at.map(|at| values::index(&at, &place)).transpose()).collect()
    }

    async fn clear(&self, name: &str, found: Writer, to: Writer) -> Result<bool, Error> {
        let mut call = CLEAR.prepare_invoke();
        call.key(self.key(name, "oplog"));
        for writer in [found, to] {
            call.arg(epoch(writer)).arg(writer.executor.as_bytes().as_slice());
        }
        let place = format!("{}: oplog {name:?}", self.place.name);
        let reply: Answer = self.link.call(Effect::Writes, &call, &place).await?;
        Ok(reply.first().is_some_and(|word| word == b"1"))
    }
}

/// Decodes the first twelve values that [`PAGE`] returns.
fn record(name: &str, reply: &[Vec<u8>; 12], place: &str) -> Result<Record, Error> {
    let [epoch, executor, shard, state, base, next, snapshot, fields, running, suspended, primary, _] = reply;
    let number = |text: &[u8], what: &str| {
        let read = std::str::from_utf8(text).ok().and_then(|text| text.parse::<u64>().ok());
        read.ok_or_else(|| corrupt(place, format!("{what} {:?} is no number", String::from_utf8_lossy(text))))
    };

    let standing = AgentStatus::numbered(number(state, "state")?.try_into().unwrap_or(i64::MAX))
        .map_err(|what| corrupt(place, what))?;
    let shard = u32::try_from(number(shard, "shard")?);
    let base = values::index(base, place)?;
    let next = values::index(next, place)?;

    // Beside the record, the hash has a field for each entry of the primary layer and for each idempotency key.
    let mut faults = Vec::new();
    let fields = number(fields, "count")?;
    let primary_from = values::index(primary, place)?;
    let primary = next.0.saturating_sub(primary_from.0);
    let all = next.0.saturating_sub(base.0);
    match fields.checked_sub(primary) {
        None => faults.push(format!("{fields} entries and keys are stored where its record means {primary} entries")),
        Some(keys) if keys > all => faults.push(format!("{keys} idempotency keys of {all} entries")),
        Some(_) => {}
    }

    let in_running = running == b"1";
    let in_suspended = suspended == b"1";
    if in_running != (standing == AgentStatus::Running) || in_suspended != (standing == AgentStatus::Suspended) {
        faults.push(format!("it is {standing:?}, and listed as running: {in_running}, as suspended: {in_suspended}"));
    }

    Ok(Record {
        agent: AgentId::new(name).map_err(|error| corrupt(place, error))?,
        shard: ShardId(shard.map_err(|_| corrupt(place, "its shard: 0 to 4294967295 make sense"))?),
        writer: values::writer(epoch, executor, place)?,
        standing,
        base,
        primary_from,
        next,
        snapshot: if snapshot.is_empty() { None } else { Some(values::index(snapshot, place)?) },
        faults,
    })
}

/// Decodes one entry from the reply of [`PAGE`]: its index, its size, and its bytes, which may be cut short.
fn read(part: &[Vec<u8>], depth: Depth, place: &str) -> Result<Read, Damage> {
    let [index, size, value] = part else {
        return Err(Damage { index: None, what: "a script answered nonsense".into() });
    };
    let decoded = decode(index, value, place);
    let number = std::str::from_utf8(index).ok().and_then(|text| text.parse().ok());
    let mut entry = decoded.map_err(|error| Damage::entry(number.unwrap_or(0), &error))?;
    let whole = std::str::from_utf8(size).ok().and_then(|text| text.parse::<usize>().ok()).unwrap_or(value.len());
    let key = entry.entry.key.as_ref().map_or(0, String::len);
    if depth == Depth::Heads {
        entry.entry.body = Vec::new();
    }
    Ok(Read { entry, size: whole.saturating_sub(HEAD + key) as u64 })
}
