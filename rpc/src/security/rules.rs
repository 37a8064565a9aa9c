//! Who may call each route. A test compares this with the routes that are served, and with `docs/deploy/security.md`.

use super::TokenKind;

/// The kind of process that serves a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// `shard-manager serve`.
    Manager,
    /// `shard-executor serve`.
    Executor,
    /// `shard-executor route`.
    Gateway,
}

/// Who may call a route. A credential is required only if the serving process is configured with that kind of
/// credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Anybody, also without a client certificate.
    Probe,
    /// Any client, without a token.
    Client,
    /// A client with a join token or an admin token.
    Reader,
    /// A client with a join token. Such a client is called a *member*.
    Member,
    /// A member that also proves the executor's lease key. The route's handler checks the key.
    Lease,
    /// A client with an admin token. If `admin.token_file` is not set, a join token is required instead.
    Admin,
    /// A client with a caller token.
    Caller,
}

impl Rule {
    /// The rule for a gRPC method or an HTTP route pattern. A secured process does not serve a route that has no rule.
    #[must_use]
    pub fn of(role: Role, route: &str) -> Option<Self> {
        Some(match route {
            "/leasehold.v1.ManagerService/RenewShardLease"
            | "/leasehold.v1.ManagerService/Deregister"
            | "/leasehold.v1.ManagerService/FollowShards"
            | "/leasehold.v1.ExecutorService/AssignShards" => Self::Lease,
            "/leasehold.v1.AgentService/Invoke"
            | "/leasehold.v1.AgentService/InvokeBatch"
            | "/leasehold.v1.AgentService/Delete" => match role {
                Role::Gateway => Self::Caller,
                Role::Manager | Role::Executor => Self::Member,
            },
            "/v1/where/{*key}" | "/v1/where/" | "/v1/presence/{name}" => match role {
                Role::Gateway => Self::Caller,
                Role::Manager | Role::Executor => Self::Reader,
            },
            "/v1/agents/{type}/{id}/{method}" | "/v1/agents/{type}/{id}" => Self::Caller,
            "/v1/quotas/{name}/reservations" | "/v1/quotas/{name}/reservations/{id}" => Self::Caller,
            "/leasehold.v1.ManagerService/Register"
            | "/leasehold.v1.ManagerService/ExtendLease"
            | "/leasehold.v1.ManagerService/PollWitness"
            | "/leasehold.v1.ManagerService/ListManagers"
            | "/leasehold.v1.ManagerService/ListCrashes"
            | "/leasehold.v1.ManagerService/GetRoutingTable"
            | "/leasehold.v1.ManagerService/WatchRoutingTable"
            | "/leasehold.v1.MembershipService/JoinGateway"
            | "/leasehold.v1.MembershipService/BeatGateway"
            | "/leasehold.v1.MembershipService/LeaveGateway"
            | "/leasehold.v1.MembershipService/ReportReachability"
            | "/leasehold.v1.MembershipService/GreetUnit"
            | "/leasehold.v1.QuotaService/Reserve"
            | "/v1/tunnel"
            | "/v1/tunnel/manager"
            | "/leasehold.v1.ExecutorService/Inspect"
            | "/leasehold.v1.ExecutorService/ListAgents"
            | "/leasehold.v1.SecurityService/GetSecurityStatus" => Self::Member,
            "/leasehold.v1.ManagerService/GetClusterStatus"
            | "/leasehold.v1.MembershipService/GetPresence"
            | "/leasehold.v1.ManagerService/AgreeOnDatabase"
            | "/leasehold.v1.ManagerService/ExplainShard"
            | "/leasehold.v1.ManagerService/GetHistory"
            | "/leasehold.v1.ManagerService/PreviewPlacement"
            | "/leasehold.v1.QuotaService/GetQuotas"
            | "/"
            | "/v1/status"
            | "/v1/may-restart"
            | "/v1/events"
            | "/v1/explain"
            | "/v1/drain-plan" => Self::Reader,
            "/leasehold.v1.ManagerService/SetDraining"
            | "/leasehold.v1.ManagerService/DrainLife"
            | "/leasehold.v1.ManagerService/ForgetExecutor"
            | "/leasehold.v1.ManagerService/RetryObject"
            | "/leasehold.v1.ManagerService/SteerPlacement"
            | "/leasehold.v1.ManagerService/SetOplogStore"
            | "/leasehold.v1.QuotaService/ChangeQuota"
            | "/v1/drain" => Self::Admin,
            "/metrics"
            | "/page/{file}"
            | "/grpc.health.v1.Health/Watch"
            | "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
            | "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" => Self::Client,
            "/livez" | "/readyz" | "/leaderz" | "/grpc.health.v1.Health/Check" => Self::Probe,
            _ => return None,
        })
    }

    /// The kinds of token that can satisfy the rule. A client sends no others.
    #[must_use]
    pub const fn tokens(self) -> &'static [TokenKind] {
        match self {
            Self::Probe | Self::Client => &[],
            Self::Member | Self::Lease => &[TokenKind::Join],
            Self::Reader | Self::Admin => &[TokenKind::Admin, TokenKind::Join],
            Self::Caller => &[TokenKind::Caller],
        }
    }
}
