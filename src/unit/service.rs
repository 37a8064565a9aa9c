//! Keeps another service out of a cluster (U7).
//!
//! Any executor can get any shard. So if two services had the same cluster name, each would get keys of the other. The
//! database therefore records what the admitted applications say of themselves: their service's name, their kinds of
//! object and their program. A new application is compared with that record.
//!
//! The same check refuses a release that seems to have renamed a kind, because all objects of that kind would read as
//! new (X10).

use super::Clearance;
use leasehold_model::ClusterName;
use leasehold_model::unit::Service;
use leasehold_persistence::cluster::Error;
use leasehold_persistence::election::ClusterValues;
use leasehold_persistence::objects::Error as ObjectsError;
use leasehold_persistence::objects::inspect::{Inspector, Selection};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The name of [`Known`] among the cluster's values.
const VALUE: &str = "service";
/// How many kinds a message lists.
const MAX_SHOWN: usize = 8;
/// The time for each statement that looks for stored objects.
const OBJECTS_TIMEOUT: Duration = Duration::from_secs(10);

/// All service names, programs and kinds that the admitted applications of a cluster have reported.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Known {
    names: BTreeSet<String>,
    programs: BTreeSet<String>,
    kinds: BTreeSet<String>,
    /// The kinds that the last admitted application had declared when it began to listen. A kind that it declared later
    /// does not count, since the next release may do so only after its admission too.
    last_kinds: BTreeSet<String>,
}

/// Whether an application belongs to a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Same,
    /// The application lacks known kinds. It may yet declare others that show it to be another service, or a renaming.
    SameSoFar,
    /// The application is another service, or has renamed a kind. The text tells the operator what to do.
    Other(String),
}

impl Known {
    fn with(mut self, service: &Service) -> Self {
        self.names.extend(service.name.clone());
        self.programs.extend(service.program.clone());
        self.kinds.extend(service.kinds.iter().cloned());
        self
    }

    /// Decides whether `service` is the recorded service. If both sides have a service name, the names decide.
    /// Otherwise, if both have kinds of object, they must share a kind. Otherwise the program must be a recorded one,
    /// and the record must have no service name.
    fn judge(&self, service: &Service, cluster: &ClusterName) -> Verdict {
        let is_same = match &service.name {
            Some(name) if !self.names.is_empty() => self.names.contains(name),
            _ if !service.kinds.is_empty() && !self.kinds.is_empty() => !self.kinds.is_disjoint(&service.kinds),
            _ => self.names.is_empty() && service.program.as_ref().is_some_and(|it| self.programs.contains(it)),
        };
        if !is_same {
            return Verdict::Other(format!(
                "--name {cluster} is in use by another service ({}), and this application is ({}). Give it a --name of its \
                 own. If it is meant to replace that service, start it with --allow-service-change. If you have only \
                 renamed a kind, keep its stored name",
                self.describe(),
                Self::default().with(service).describe(),
            ));
        }

        let matches_by_name = service.name.is_some() && !self.names.is_empty();
        let lacks_known_kinds = service.kinds.is_empty() && !self.kinds.is_empty();
        let drops_kinds = !self.last_kinds.is_subset(&service.kinds);
        if drops_kinds || (lacks_known_kinds && !matches_by_name) { Verdict::SameSoFar } else { Verdict::Same }
    }

    fn describe(&self) -> String {
        let mut parts = Vec::new();
        for (label, all) in [("service", &self.names), ("kinds", &self.kinds), ("program", &self.programs)] {
            if !all.is_empty() {
                parts.push(format!("{label}: {}", listed(all)));
            }
        }
        parts.join("; ")
    }
}

fn listed(names: &BTreeSet<String>) -> String {
    let shown = Vec::from_iter(names.iter().take(MAX_SHOWN).map(String::as_str)).join(", ");
    if names.len() > MAX_SHOWN { shown + " and more" } else { shown }
}

/// Compares an application with what the database knows under its cluster's name.
pub(crate) struct ServiceCheck {
    pub values: Arc<ClusterValues>,
    pub cluster: ClusterName,
    /// The URL of the database of objects that the application is given.
    pub store: String,
    /// `--allow-service-change`.
    pub allows_change: bool,
    /// The application is compared and admitted only once it has this clearance.
    pub clearance: Clearance,
}

impl ServiceCheck {
    /// Reads the record, and also returns its stored text, which [`Self::swap`] needs.
    async fn read(&self) -> Result<Option<(Known, String)>, Error> {
        let Some(text) = self.values.read(VALUE).await? else { return Ok(None) };
        let place = || format!("table cluster_values, cluster {}, name {VALUE}", self.cluster);
        let known = serde_json::from_str(&text).map_err(|why| Error::Corrupt { place: place(), what: why.to_string() });
        Ok(Some((known?, text)))
    }

    /// Stores `known` in place of `stored`. Returns `false` if the database has something other than `stored`.
    async fn swap(&self, stored: Option<&str>, known: &Known) -> Result<bool, Error> {
        self.values.swap(VALUE, stored, &serde_json::to_string(known).expect("it has only strings")).await
    }

    /// Compares `service` with the record. If there is no record yet, `service` becomes the cluster's service.
    pub(super) async fn judge(&self, service: &Service) -> Result<Verdict, Error> {
        if self.allows_change || self.swap(None, &Known::default().with(service)).await? {
            return Ok(Verdict::Same);
        }

        let Some((known, _)) = self.read().await? else {
            return Err(Error::Unavailable("the record of the cluster's service has just been removed".to_owned()));
        };
        let verdict = known.judge(service, &self.cluster);
        if verdict == Verdict::SameSoFar
            && let Some(why) = self.find_renaming(&known, service).await?
        {
            return Ok(Verdict::Other(why));
        }
        Ok(verdict)
    }

    /// The refusal of a `service` that drops a stored kind of the last release, and adds one that is new.
    async fn find_renaming(&self, known: &Known, service: &Service) -> Result<Option<String>, Error> {
        let added = &service.kinds - &known.kinds;
        if added.is_empty() {
            return Ok(None);
        }

        let lost = match self.with_objects(&known.last_kinds - &service.kinds).await {
            Ok(lost) => lost,
            Err(ObjectsError::Unavailable(why) | ObjectsError::Unknown(why)) => return Err(Error::Unavailable(why)),
            // The application may keep its objects elsewhere. Its executor then names a lost kind.
            Err(ObjectsError::Invalid(why)) => {
                tracing::warn!(why, "cannot check whether the application has renamed a kind");
                return Ok(None);
            }
        };
        if lost.is_empty() {
            return Ok(None);
        }

        Ok(Some(format!(
            "this application drops a kind that has stored objects ({}), and adds a new one ({}). If that is a renaming, \
             all those objects would read as new, so keep the stored name. If it is not, start it with \
             --allow-service-change",
            listed(&lost),
            listed(&added),
        )))
    }

    /// Those of `kinds` that have an object in the namespace of the cluster's name.
    async fn with_objects(&self, kinds: BTreeSet<String>) -> Result<BTreeSet<String>, ObjectsError> {
        let namespace = self.cluster.as_str();
        let inspector = Inspector::open(&self.store, OBJECTS_TIMEOUT).await?;
        let mut stored = BTreeSet::new();
        if inspector.shard_count(namespace).await?.is_none() {
            return Ok(stored);
        }

        for kind in kinds {
            let first = Selection { limit: 1, ..Selection::default() };
            if !inspector.bare_keys(namespace, &kind, first).await?.is_empty() {
                stored.insert(kind);
            }
        }
        Ok(stored)
    }

    /// Adds what an admitted application says of itself. `last_kinds` replaces [`Known::last_kinds`].
    pub(super) async fn record(&self, service: &Service, last_kinds: Option<&BTreeSet<String>>) -> Result<(), Error> {
        let (before, stored) = self.read().await?.unzip();
        let mut after = before.clone().unwrap_or_default().with(service);
        if let Some(kinds) = last_kinds {
            after.last_kinds.clone_from(kinds);
        }

        let is_recorded = before.as_ref() == Some(&after) || self.swap(stored.as_deref(), &after).await?;
        if is_recorded { Ok(()) } else { Err(Error::Unavailable("another unit has changed the record".to_owned())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: Option<&str>, program: &str, kinds: &[&str]) -> Service {
        let kinds = kinds.iter().map(ToString::to_string).collect();
        Service { name: name.map(str::to_owned), program: Some(program.to_owned()), kinds }
    }

    #[test]
    fn u7_a_service_is_known_by_its_name_or_else_by_a_shared_kind_or_else_by_its_program() {
        let (named, shop) = (service(Some("shop"), "main.py", &["cart"]), service(None, "main.py", &["cart", "order"]));
        let plain = service(None, "visits", &[]);
        for (first, next, expected) in [
            (&named, service(Some("shop"), "other.py", &["room"]), "same"),
            (&named, service(Some("chat"), "main.py", &["cart"]), "other"),
            (&named, service(None, "app.mjs", &["cart"]), "same"),
            (&named, service(None, "main.py", &[]), "other"),
            (&shop, service(Some("shop"), "app.py", &["order", "coupon"]), "same"),
            (&shop, service(None, "main.py", &["room"]), "other"),
            (&shop, service(None, "main.py", &[]), "same program"),
            (&shop, service(None, "chat.py", &[]), "other"),
            (&plain, service(None, "visits", &[]), "same"),
            (&plain, service(None, "visits", &["room"]), "same"),
            (&plain, service(None, "chat", &["room"]), "other"),
            (&service(Some("shop"), "main.py", &[]), service(None, "main.py", &["room"]), "other"),
        ] {
            let found = match Known::default().with(first).judge(&next, &ClusterName::new("a").unwrap()) {
                Verdict::Same => "same",
                Verdict::SameSoFar => "same program",
                Verdict::Other(_) => "other",
            };
            assert_eq!(found, expected, "{first:?}, then {next:?}");
        }
    }
}
