//! The idempotency keys that a gateway generates for calls that have none, and when a store may forget them.
//!
//! A caller's key must last as long as its agent. A generated key is needed only while the gateway may repeat the call,
//! unless an error has shown it to the caller. No clock can tell when that is over, so the keys themselves say it.
//!
//! A *series* is a sequence of keys, used for one call at a time. The gateway takes the next key of a series only if
//! every attempt under the previous one was answered, and no caller has learnt it. Otherwise it abandons the series. So
//! a key proves that all earlier keys of its series are *spent*: nobody will send them again.
//!
//! A key is a UUID of version 4, as applications behind the bridge expect. Its last 32 bits are a checksum, which tells
//! it from a caller's own. The checksum covers the agent's id, so a key that an application passes on to another agent
//! counts as a caller's key there.

use crate::AgentId;
use uuid::{Builder, Uuid};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The length of a UUID with hyphens.
const TEXT_BYTES: usize = 36;

/// Identifies a series: the first ten bytes of its keys, of which 74 bits are random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SeriesId([u8; 10]);

/// One key of a series.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GeneratedKey {
    series: SeriesId,
    number: u16,
}

impl GeneratedKey {
    /// The first key of a new series.
    #[must_use]
    pub fn first(random: [u8; 16]) -> Self {
        let uuid = Builder::from_random_bytes(random).into_uuid();
        Self { series: series_of(&uuid), number: 0 }
    }

    /// The next key of this series, or `None` after its last one. Sending it declares this key spent.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        Some(Self { number: self.number.checked_add(1)?, ..self })
    }

    /// The series of this key.
    #[must_use]
    pub const fn series(self) -> SeriesId {
        self.series
    }

    /// The position of this key in its series.
    #[must_use]
    pub const fn number(self) -> u16 {
        self.number
    }

    /// The idempotency key of a call to `agent`.
    #[must_use]
    pub fn text(self, agent: &AgentId) -> String {
        self.uuid(agent).to_string()
    }

    /// Reads the idempotency key of a call to `agent`. Returns `None` unless it is exactly what [`Self::text`] writes.
    #[must_use]
    pub fn parse(text: &str, agent: &AgentId) -> Option<Self> {
        if text.len() != TEXT_BYTES || text.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return None;
        }

        let uuid = Uuid::try_parse(text).ok()?;
        let bytes = uuid.as_bytes();
        let key = Self { series: series_of(&uuid), number: u16::from_be_bytes([bytes[10], bytes[11]]) };
        if key.uuid(agent) == uuid { Some(key) } else { None }
    }

    fn uuid(self, agent: &AgentId) -> Uuid {
        let mut bytes = [0; 16];
        bytes[..10].copy_from_slice(&self.series.0);
        bytes[10..12].copy_from_slice(&self.number.to_be_bytes());

        let checksum = xxh3_64_with_seed(&bytes[..12], xxh3_64(agent.as_str().as_bytes()));
        bytes[12..].copy_from_slice(&checksum.to_be_bytes()[..4]);
        Uuid::from_bytes(bytes)
    }
}

fn series_of(uuid: &Uuid) -> SeriesId {
    SeriesId(std::array::from_fn(|at| uuid.as_bytes()[at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agent(key: &str) -> AgentId {
        AgentId::new(format!("counter/{key}")).unwrap()
    }

    #[test]
    fn each_key_of_a_series_is_a_uuid_of_version_4_that_reads_back_and_the_series_ends() {
        let agent = agent("a");
        let keys: Vec<_> = std::iter::successors(Some(GeneratedKey::first([7; 16])), |key| key.next()).collect();

        assert_eq!(keys.len(), 65_536);
        for key in keys.into_iter().step_by(257) {
            let text = key.text(&agent);
            assert_eq!(Uuid::try_parse(&text).unwrap().get_version_num(), 4);
            assert_eq!(GeneratedKey::parse(&text, &agent), Some(key));
        }
    }

    #[test]
    fn a_callers_key_is_not_taken_for_a_generated_one() {
        let generated = GeneratedKey::first([0xab; 16]).text(&agent("a"));
        let counted = (0..10_000).map(|number| Uuid::from_u128(number << 32).to_string());
        let others = ["order-17".to_owned(), generated.to_uppercase(), generated.replace('-', "")];

        for text in counted.chain(others) {
            assert_eq!(GeneratedKey::parse(&text, &agent("a")), None, "{text}");
        }
        assert_eq!(GeneratedKey::parse(&generated, &agent("b")), None, "passed on to another agent");
    }
}
