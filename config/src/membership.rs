//! `[membership]` of a manager.

use crate::key::{Default, Key};
use crate::keys::key;
use crate::kind::{Kind, show_duration};
use crate::reader::Reader;
use leasehold_model::membership::Settings;
use std::time::Duration;

const SPAN: Kind = Kind::Duration { min: Duration::from_millis(10), max: Duration::from_secs(24 * 3600) };

key!(HEARTBEAT, "membership.heartbeat", SPAN, "5s", "How often a gateway that takes tunnels renews its membership.");
key!(
    LIVENESS,
    "membership.liveness",
    SPAN,
    "30s",
    "How long a gateway stays in the cluster without a heartbeat. At least 3 x heartbeat."
);
key!(
    RECONNECT_GRACE,
    "membership.reconnect_grace",
    SPAN,
    "60s",
    "How long an executor without a tunnel is shown as reconnecting. After that it is shown as gone."
);

/// Reads the section.
pub(crate) fn read(reader: &mut Reader) -> Settings {
    let heartbeat = reader.duration(&HEARTBEAT);
    let liveness = reader.duration(&LIVENESS);

    if liveness < heartbeat * 3 {
        let [liveness, each, least] = [liveness, heartbeat, heartbeat * 3].map(show_duration);
        reader.contradiction(&LIVENESS, format!("{liveness} is below 3 × membership.heartbeat = 3 × {each} = {least}"));
    }
    Settings { heartbeat, liveness, reconnect_grace: reader.duration(&RECONNECT_GRACE) }
}

#[cfg(test)]
mod tests {
    use crate::{ManagerConfig, Sources, load};

    #[test]
    fn liveness_must_cover_three_heartbeats() {
        let with = |set: &str| load::<ManagerConfig>(&Sources { overrides: vec![set.into()], ..Sources::default() });
        assert_eq!(with("membership.liveness=15s").unwrap().config.membership.liveness.as_secs(), 15);
        let refused = with("membership.liveness=14s").unwrap_err().to_string();
        assert!(refused.contains("14s is below 3 × membership.heartbeat = 3 × 5s = 15s"), "{refused}");
    }
}
