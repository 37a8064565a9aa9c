//! `[witness]` of a manager.
//!
//! A *witness* is a manager that extends the leases of executors while no leader grants any.

use crate::key::{Default, Key};
use crate::keys::{self, key};
use crate::kind::{self, Kind, StorageUrl, show_duration};
use crate::leadership::warn_if_set;
use crate::reader::Reader;
use leasehold_model::witness::{List, MAX_LEASE, Terms};
use leasehold_model::{Address, Ttl};
use std::time::Duration;

key!(
    MANAGERS,
    "witness.managers",
    Kind::Addresses,
    unset "no witnesses" e.g. "m1:7470,m2:7470,m3:7470",
    "The leadership.address of 1, 3 or 5 managers. They extend leases while no leader grants. Standbys must redirect."
);
key!(
    LEASE,
    "witness.lease",
    Kind::Duration { min: Duration::from_millis(500), max: MAX_LEASE },
    "6s",
    "With witnesses: how long a vanished executor keeps its shards. A process may stall for half of it."
);
key!(
    RIDE_THROUGH,
    "witness.ride_through",
    Kind::Duration { min: Duration::from_secs(1), max: Duration::from_millis(Ttl::MAX_MS) },
    "5m",
    "With witnesses: how long executors serve without a leader. At least 2 x witness.lease + leadership.demotion_time."
);

/// Reads the section. Returns `None` if `witness.managers` is unset, or if the binary's `keys` lack it.
pub(crate) fn read(reader: &mut Reader, demotion_time: Option<Duration>) -> Option<Terms> {
    let managers = reader.optional(&MANAGERS, kind::addresses);
    let lease = reader.duration(&LEASE);
    let ride_through = reader.duration(&RIDE_THROUGH);
    if let Default::Unset { then, .. } = MANAGERS.default {
        reader.show_unset(&MANAGERS, "", format!("unset: {then}"));
    }

    let Some(managers) = managers else {
        warn_if_set(reader, &[&LEASE, &RIDE_THROUGH], "witness.managers is unset");
        return None;
    };

    check_election(reader, &managers);
    let least = lease * 2 + demotion_time.unwrap_or_default();
    if ride_through < least {
        let [set, least] = [ride_through, least].map(show_duration);
        reader.contradiction(
            &RIDE_THROUGH,
            format!("{set} is below 2 × witness.lease + leadership.demotion_time = {least}"),
        );
    }

    let managers = match List::try_from(managers) {
        Ok(managers) => managers,
        Err(invalid) => {
            reader.contradiction(&MANAGERS, format!("{}; list {}", invalid.value, invalid.accepted));
            return None;
        }
    };
    let ttl = |span| Ttl::from_duration(span).expect("the keys' ranges fit");
    Some(Terms { managers, lease: ttl(lease), ride_through: ttl(ride_through) })
}

/// Checks that this manager can be a witness. It must take part in an election, and keep its port open as a standby.
fn check_election(reader: &mut Reader, managers: &[Address]) {
    let store = reader.peek(&keys::STORE_URL, kind::shared_storage);
    if !matches!(store, Some(StorageUrl::Etcd(_))) && reader.peek(&keys::STANDBYS, kind::yes) != Some(true) {
        reader.contradiction(
            &MANAGERS,
            "set, but witnesses need etcd, or PostgreSQL with leadership.standbys".to_owned(),
        );
    }

    if reader.peek(&keys::STANDBY_GRPC, |text| Some(text == "redirect")) != Some(true) {
        let why = "closed, but witness.managers is set: a standby must answer as a witness; set it to redirect";
        reader.contradiction(&keys::STANDBY_GRPC, why.to_owned());
    }

    let address = |key| reader.peek(key, |text| Address::new(text).ok());
    if let Some(own) = address(&keys::LEADERSHIP_ADDRESS).or_else(|| address(&keys::MANAGER_GRPC))
        && !managers.contains(&own)
    {
        reader.warnings.push(format!(
            "this manager is no witness: its address {own} is not in witness.managers. If it is meant to be one, set \
             leadership.address exactly as it is listed"
        ));
    }
}

#[cfg(test)]
mod tests {
    use crate::{ConfigError, Loaded, ManagerConfig, Sources, load};

    fn with(set: &[&str]) -> Result<Loaded<ManagerConfig>, ConfigError> {
        let good = [
            "store.url=postgres://me@db/x",
            "leadership.standbys=true",
            "leadership.standby_grpc=redirect",
            "leadership.address=b:1",
            "witness.managers=c:1,a:1,b:1",
        ];
        let overrides = good.iter().chain(set).map(ToString::to_string).collect();
        load(&Sources { overrides, ..Sources::default() })
    }

    #[test]
    fn witnesses_give_leases_of_six_seconds_that_ride_through_five_minutes() {
        let loaded = with(&[]).unwrap();
        assert_eq!(loaded.warnings, [""; 0]);
        let terms = loaded.config.witnesses.unwrap();
        assert_eq!((terms.managers.majority(), terms.lease.as_ms(), terms.ride_through.as_ms()), (2, 6000, 300_000));
        assert_eq!(with(&["witness.managers="]).unwrap().config.witnesses, None);
        assert!(with(&["leadership.address=B:1"]).unwrap().warnings[0].contains("B:1 is not in witness.managers"));
    }

    #[test]
    fn a6_managers_on_postgres_have_a_demotion_time_unless_it_is_set_to_be_empty() {
        let demotion_time = |set: &[&str]| with(set).unwrap().config.demotion_time.map(|it| it.as_secs());
        assert_eq!(demotion_time(&["witness.managers="]), Some(30));
        assert_eq!(demotion_time(&["witness.managers=", "leadership.standbys=false"]), Some(30));
        assert_eq!(demotion_time(&["witness.managers=", "leadership.demotion_time=20s"]), Some(20));
        assert_eq!(demotion_time(&["leadership.demotion_time="]), None);
        assert_eq!(demotion_time(&["store.url=etcd:http://db:2379", "leadership.standbys=false"]), None);
    }

    #[test]
    fn witness_settings_that_cannot_work_are_refused_with_their_key() {
        for (set, key, why) in [
            (&["witness.managers=a:1,b:1"][..], "witness.managers", "2 addresses; list 1, 3 or 5"),
            (&["witness.managers=a:1,b:1,a:1"], "witness.managers", "1, 3 or 5 different"),
            (&["leadership.standbys=false"], "witness.managers", "leadership.standbys"),
            (&["leadership.standby_grpc=closed"], "leadership.standby_grpc", "set it to redirect"),
            (&["witness.ride_through=41s"], "witness.ride_through", "= 42s"),
        ] {
            let refused = with(set).unwrap_err().to_string();
            assert!(refused.contains(key) && refused.contains(why), "{refused}");
        }
    }
}
