//! Which objects a command means.

use crate::cli::manager::objects::list::PeriodArgs;
use crate::cli::{Exit, Failure};
use crate::operator::usage;
use leasehold_objects_storage::limits::{self, MAX_KEY_BYTES};
use leasehold_objects_storage::whole::Head;
use leasehold_persistence::objects::inspect::Period;
use std::collections::BTreeSet;

#[derive(Debug, clap::Args)]
pub(super) struct SelectionArgs {
    /// Only objects of this kind
    #[arg(long)]
    kind: Option<String>,
    /// With --kind: only the object with this key; give it once for each object
    #[arg(long = "key", value_name = "KEY", requires = "kind", allow_hyphen_values = true)]
    #[arg(conflicts_with_all = ["prefix", "changed_since", "changed_before"])]
    keys: Vec<String>,
    /// Only keys that begin with this
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    #[command(flatten)]
    changed: PeriodArgs,
}

/// The default selects all objects.
#[derive(Debug, Clone, Default)]
pub(super) struct Selected {
    pub kind: Option<String>,
    /// If it is empty, all keys are selected.
    pub keys: BTreeSet<String>,
    pub prefix: String,
    pub changed: Period,
}

impl SelectionArgs {
    pub fn check(self) -> Result<Selected, Failure> {
        if let Some(kind) = &self.kind {
            limits::check_name("--kind", kind).map_err(usage)?;
        }
        for key in &self.keys {
            limits::check_text("--key", key, MAX_KEY_BYTES).map_err(usage)?;
        }

        let keys = self.keys.into_iter().collect();
        Ok(Selected { kind: self.kind, keys, prefix: self.prefix.unwrap_or_default(), changed: self.changed.check()? })
    }
}

/// The failure of a command that has found nothing, as after a typing mistake.
pub(super) fn nothing_selected() -> Failure {
    Failure::new(Exit::Failed, "there is no object to take; check the source, --kind, --key, --prefix and the times")
}

impl Selected {
    pub fn has(&self, head: &Head) -> bool {
        self.kind.as_ref().is_none_or(|kind| *kind == *head.id.kind)
            && (self.keys.is_empty() || self.keys.contains(&*head.id.key))
            && head.id.key.starts_with(&self.prefix)
            && self.changed.contains(head.changed)
    }
}
