//! Connects the lease holder with the client of a *tunnel*, by which an executor without an open port gets its requests.
//!
//! The executor opens the tunnel to a gateway, and proves who it is with a secret. Each life of the executor has its own
//! secret, whose hash it registers with the manager. This module also shows the tunnel's metrics beside those of the lease.

use crate::lease_key::key_hash;
use leasehold_model::error::CallError;
use leasehold_model::holder::Life;
use leasehold_model::membership::{Secret, SecretHash};
use leasehold_model::message::LeaseKey;
use leasehold_rpc::tunnel::{TunnelLife, TunnelStatus};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType::{Counter, Gauge};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use sha2::{Digest, Sha256};
use std::fmt;
use tokio::sync::watch;

/// Tells the tunnel client which life is registered. The default is for an executor without a tunnel.
///
/// The `LeaseHolder` owns it, so dialling stops when the lease holder ends.
#[derive(Debug, Default)]
pub(super) struct TunnelLives(pub(super) Option<watch::Sender<Option<TunnelLife>>>);

impl TunnelLives {
    /// The hash of `life`'s tunnel secret, for its registration. `None` without a tunnel.
    pub(super) fn hash(&self, life: &Life) -> Option<SecretHash> {
        if self.0.is_some() { Some(key_hash(&secret(life))) } else { None }
    }

    /// Publishes the registered life, or that there is none.
    pub(super) fn publish(&self, life: Option<&Life>) {
        if let Some(lives) = &self.0 {
            lives.send_replace(life.map(|life| TunnelLife {
                executor: life.executor,
                secret: secret(life),
                manager_losses: 0,
            }));
        }
    }

    /// Makes the tunnel client check its connection, if `error` means that no manager has answered.
    pub(super) fn note_failure(&self, error: &CallError) {
        let Some(lives) = &self.0 else { return };
        if matches!(error, CallError::Unreachable(_) | CallError::Unknown(_)) {
            lives.send_modify(|life| {
                if let Some(life) = life {
                    life.manager_losses += 1;
                }
            });
        }
    }
}

/// The tunnel secret of one registration. It is as random as the lease key, and reveals neither that key nor the key's hash.
fn secret(life: &Life) -> Secret {
    LeaseKey(Sha256::new_with_prefix("leasehold tunnel secret").chain_update(life.lease_key.0).finalize().into())
}

/// Shows a tunnel client's state in `registry`.
pub fn register_metrics(registry: &mut Registry, status: watch::Receiver<TunnelStatus>) {
    registry.sub_registry_with_prefix("leasehold_executor").register_collector(Box::new(Metrics(status)));
}

#[derive(Debug)]
struct Metrics(watch::Receiver<TunnelStatus>);

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let TunnelStatus { gateway, opened, failed, lost, .. } = self.0.borrow().clone();

        let help = "1 while the newest tunnel is open";
        let connected = ConstGauge::new(i64::from(gateway.is_some()));
        connected.encode(encoder.encode_descriptor("tunnel_connected", help, None, Gauge)?)?;

        let help = "Tunnels that a gateway accepted";
        ConstCounter::new(opened).encode(encoder.encode_descriptor("tunnels_opened", help, None, Counter)?)?;

        let help = "Tunnels that ended before another one was open";
        ConstCounter::new(lost).encode(encoder.encode_descriptor("tunnels_lost", help, None, Counter)?)?;

        let help = "Failed attempts to open a tunnel";
        ConstCounter::new(failed).encode(encoder.encode_descriptor("tunnel_dial_failures", help, None, Counter)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease_key::fresh_follower;

    #[test]
    fn g13_each_life_has_its_own_tunnel_secret_which_proves_no_lease_and_no_set() {
        let (life, other) = (fresh_follower(), fresh_follower());
        for known in [secret(&other).0, life.lease_key.0, key_hash(&life.lease_key).0] {
            assert_ne!(secret(&life).0, known);
        }
    }
}
