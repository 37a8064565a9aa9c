//! The released ways to start a process, each of which leaves out some of the settings that `from_loaded` applies, and the
//! exit codes of the released errors.

use crate::agents::AgentTypes;
use crate::cli::{Exit, Failure, exit_for};
use crate::dev::{Cluster, Plan, Setup};
use crate::serve::executor::ExecutorProcess;
use crate::serve::gateway::GatewayProcess;
use crate::serve::manager::ManagerProcess;
use crate::serve::replica::ReplicaProcess;
use leasehold_config::{ExecutorConfig, GatewayConfig, Leadership, Loaded, ManagerConfig, Tunnels, Uplink};
use leasehold_model::compat::error::{CallError, Refusal};
use leasehold_model::error;
use leasehold_rpc::security::Security;

impl ManagerProcess {
    /// Starts with `config` alone.
    ///
    /// Kept for released programs. Its successor is [`Self::from_loaded`].
    ///
    /// # Errors
    /// As [`Self::from_loaded`].
    pub async fn start(config: &ManagerConfig) -> Result<Self, Failure> {
        Self::start_secured(config, &Security::default()).await
    }

    /// As [`Self::start`], with TLS and tokens.
    ///
    /// Kept for released programs. Its successor is [`Self::from_loaded`].
    ///
    /// # Errors
    /// As [`Self::from_loaded`].
    pub async fn start_secured(config: &ManagerConfig, security: &Security) -> Result<Self, Failure> {
        Self::launch(&config.clone().into(), security).await
    }
}

impl ReplicaProcess {
    /// Starts with `config` alone.
    ///
    /// Kept for released programs. Its successor is [`Self::from_loaded`].
    ///
    /// # Errors
    /// As [`Self::from_loaded`].
    pub async fn start(config: &ManagerConfig, leadership: &Leadership) -> Result<Self, Failure> {
        Self::start_secured(config, leadership, &Security::default()).await
    }

    /// As [`Self::start`], with TLS and tokens.
    ///
    /// Kept for released programs. Its successor is [`Self::from_loaded`].
    ///
    /// # Errors
    /// As [`Self::from_loaded`].
    pub async fn start_secured(
        config: &ManagerConfig,
        leadership: &Leadership,
        security: &Security,
    ) -> Result<Self, Failure> {
        let mut config = config.clone();
        config.leadership = Some(leadership.clone());
        Self::launch(&config.into(), security).await
    }
}

impl ExecutorProcess {
    /// Starts with `config` alone.
    ///
    /// Kept for released programs. Its successor is [`Self::from_loaded`].
    ///
    /// # Errors
    /// As [`Self::from_loaded`].
    pub async fn start(config: &ExecutorConfig, types: AgentTypes) -> Result<Self, Failure> {
        Self::start_secured(config, types, &Security::default()).await
    }

    /// As [`Self::start`], with TLS and tokens.
    ///
    /// Kept for released programs. Its successor is [`Self::from_loaded`].
    ///
    /// # Errors
    /// As [`Self::from_loaded`].
    pub async fn start_secured(
        config: &ExecutorConfig,
        types: AgentTypes,
        security: &Security,
    ) -> Result<Self, Failure> {
        Self::start_with_uplink(config, types, security, None).await
    }

    /// As [`Self::start_secured`]. With an `uplink`, calls arrive through a tunnel.
    ///
    /// Kept for released programs. Its successor is [`Self::from_loaded`].
    ///
    /// # Errors
    /// As [`Self::from_loaded`].
    pub async fn start_with_uplink(
        config: &ExecutorConfig,
        types: AgentTypes,
        security: &Security,
        uplink: Option<&Uplink>,
    ) -> Result<Self, Failure> {
        let mut loaded = Loaded::from(config.clone());
        loaded.uplink = uplink.cloned();
        Self::launch(&loaded, types, security).await
    }
}

impl GatewayProcess {
    /// Starts with `config` alone.
    ///
    /// Kept for released programs. Its successor is [`Self::from_loaded`].
    ///
    /// # Errors
    /// As [`Self::from_loaded`].
    pub async fn start(config: &GatewayConfig) -> Result<Self, Failure> {
        Self::start_secured(config, &Security::default()).await
    }

    /// As [`Self::start`], with TLS and tokens.
    ///
    /// Kept for released programs. Its successor is [`Self::from_loaded`].
    ///
    /// # Errors
    /// As [`Self::from_loaded`].
    pub async fn start_secured(config: &GatewayConfig, security: &Security) -> Result<Self, Failure> {
        Self::start_with_tunnels(config, security, None).await
    }

    /// As [`Self::start_secured`]. With `tunnels` the gateway also joins the cluster and accepts tunnels.
    ///
    /// Kept for released programs. Its successor is [`Self::from_loaded`].
    ///
    /// # Errors
    /// As [`Self::from_loaded`].
    pub async fn start_with_tunnels(
        config: &GatewayConfig,
        security: &Security,
        tunnels: Option<&Tunnels>,
    ) -> Result<Self, Failure> {
        let mut loaded = Loaded::from(config.clone());
        loaded.tunnels = tunnels.cloned();
        Self::launch(&loaded, security).await
    }
}

impl Cluster {
    /// As [`Self::start`], with TLS and tokens.
    ///
    /// Kept for released programs. Its successor is the command `shard-manager dev --tls`.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_secured(plan: &Plan, security: &Security) -> Result<Self, Failure> {
        Self::launch(plan, Setup { security: security.clone(), ..Setup::default() }).await
    }
}

/// The exit code of a refusal.
///
/// Kept for released programs. Its successor is the [`Failure`] that a call's error converts into.
#[must_use]
pub fn exit_of(refusal: &Refusal) -> Exit {
    exit_for(&refusal.clone().into())
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        error::CallError::from(error).into()
    }
}
