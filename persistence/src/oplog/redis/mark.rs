//! The store's mark, a random id that distinguishes this store from others. The mark is in the key
//! `leasehold:CLUSTER:mark`.

use super::RedisOplogStore;
use super::link::Effect;
use super::values::corrupt;
use crate::oplog::Error;
use leasehold_model::StoreMark;
use redis::Script;

/// Returns the mark, and sets it only if there is none. A full server refuses writes, so the script reads first. A
/// store that already has a mark can then still be opened.
const MARK: &str = "
if not redis.call('GET', KEYS[1]) then redis.call('SET', KEYS[1], ARGV[1]) end
return redis.call('GET', KEYS[1])
";

impl RedisOplogStore {
    /// Returns the store's mark. If the store has none yet, `fresh` is stored and returned.
    pub(in crate::oplog) async fn mark(&self, fresh: StoreMark) -> Result<StoreMark, Error> {
        let script = Script::new(MARK);
        let key = format!("{}mark", self.prefix);
        let place = format!("{}, key {key}", self.place.name);
        // The first link is connected already.
        let answer = self.links[0].ask::<String>(script.key(key).arg(fresh.to_string())).await;
        let text = answer.map_err(|failure| failure.to_error(Effect::Writes, &place))?;
        text.parse().map_err(|error| corrupt(&place, error))
    }
}
