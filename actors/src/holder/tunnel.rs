//! What the lease has to do with a tunnel: each life's secret, and the tunnel's metrics beside the lease's.

use crate::lease_key::key_hash;
use leasehold_model::holder::Life;
use leasehold_model::membership::{Secret, SecretHash};
use leasehold_model::message::LeaseKey;
use leasehold_rpc::tunnel::{TunnelLife, TunnelStatus};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use sha2::{Digest, Sha256};
use std::fmt;
use tokio::sync::watch;

/// Tells the tunnel client which life is registered. The default is for an executor without a tunnel.
///
/// The `LeaseHolder` owns it, so dialling stops when the holder ends.
#[derive(Debug, Default)]
pub(super) struct TunnelLives(pub(super) Option<watch::Sender<Option<TunnelLife>>>);

impl TunnelLives {
    /// The hash that `life` registers.
    pub(super) fn hash(&self, life: &Life) -> Option<SecretHash> {
        self.0.as_ref().map(|_| key_hash(&secret(life)))
    }

    /// Publishes the registered life, or that there is none.
    pub(super) fn publish(&self, life: Option<&Life>) {
        if let Some(lives) = &self.0 {
            lives.send_replace(life.map(|life| TunnelLife { executor: life.executor, secret: secret(life) }));
        }
    }
}

/// G13: a life's tunnel secret. It is as random as the lease key, and reveals neither that key nor the key's hash.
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
        let metrics: [(_, _, &dyn EncodeMetric); 4] = [
            ("tunnel_connected", "1 while the newest tunnel is open", &ConstGauge::new(i64::from(gateway.is_some()))),
            ("tunnels_opened", "Tunnels that a gateway accepted", &ConstCounter::new(opened)),
            ("tunnels_lost", "Tunnels that ended before another one was open", &ConstCounter::new(lost)),
            ("tunnel_dial_failures", "Failed attempts to open a tunnel", &ConstCounter::new(failed)),
        ];
        metrics.into_iter().try_for_each(|(name, help, metric)| {
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
        })
    }
}
