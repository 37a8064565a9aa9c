//! The store's mark, a random id that tells it from other stores. It is in the key `leasehold:CLUSTER:mark`.

use super::RedisOplogStore;
use super::link::Effect;
use super::values::corrupt;
use crate::oplog::Error;
use leasehold_model::StoreMark;
use redis::Script;

/// Reads first, so that a marked store opens while the server is full.
const MARK: &str = "
if not redis.call('GET', KEYS[1]) then redis.call('SET', KEYS[1], ARGV[1]) end
return redis.call('GET', KEYS[1])
";

impl RedisOplogStore {
    /// The store's mark, which becomes `fresh` if it has none.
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
