//! `agents.uses`: what methods reserve of quotas.

use crate::key::{Default, Key};
use crate::keys::key;
use crate::kind::Kind;
use crate::reader::Reader;
use leasehold_model::uses::QuotaUse;

key!(
    AGENTS_USES,
    "agents.uses",
    Kind::List,
    unset "no method reserves a quota" e.g. "counter.increment=api:1",
    "What each call of a method reserves before it runs. Repeat a method for several quotas (docs/ownership/quotas.md)."
);

/// Reads the key, if it is among `known`.
pub(crate) fn read(reader: &mut Reader) -> Vec<QuotaUse> {
    let uses = reader.optional(&AGENTS_USES, |text| text.split(',').map(|entry| entry.parse().ok()).collect());
    reader.show_unset(&AGENTS_USES, "", "unset: no method reserves a quota");
    uses.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use crate::tests::flags;
    use crate::{ExecutorConfig, load};

    #[test]
    fn uses_that_are_malformed_are_refused() {
        let sources = flags(&["agents.uses=a.b=api:2, a.*=none"]);
        assert_eq!(load::<ExecutorConfig>(&sources).unwrap().config.uses.len(), 2);
        for entry in ["a=api:1", "a.b=api", "a.b=api:0", "a.b=:1", "a.=api:1", "a.b=api:1,jobs:1"] {
            let error = load::<ExecutorConfig>(&flags(&[&format!("agents.uses={entry}")])).unwrap_err();
            assert!(error.to_string().contains("TYPE.METHOD=QUOTA:AMOUNT"), "{entry}: {error}");
        }
    }
}
