//! Every key of every binary: the one list that loading, the sample files and the reference are made from.

use crate::key::{Default, Key};
use crate::kind::Kind;
use crate::security;
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

macro_rules! key {
    ($name:ident, $path:literal, $kind:expr, $default:literal, $meaning:literal) => {
        pub(crate) static $name: Key =
            Key { path: $path, kind: $kind, default: Default::Text($default), meaning: $meaning };
    };
    ($name:ident, $path:literal, $kind:expr, unset $then:literal e.g. $example:literal, $meaning:literal) => {
        pub(crate) static $name: Key = Key {
            path: $path,
            kind: $kind,
            default: Default::Unset { then: $then, example: $example },
            meaning: $meaning,
        };
    };
}
pub(crate) use key;

key!(
    CLUSTER_NAME,
    "cluster.name",
    Kind::Name,
    "leasehold",
    "The cluster's name. Processes of other clusters are ignored."
);
key!(
    CALLED_CLUSTER,
    "cluster.name",
    Kind::Name,
    unset "that of the first manager that answers" e.g. "leasehold",
    "The cluster's name. Processes of other clusters are ignored."
);
key!(
    SHARD_COUNT,
    "cluster.shard_count",
    Kind::Whole { min: 1, max: 65_536 },
    "1024",
    "The number of shards, fixed at the first start."
);
key!(
    EXPECTED_SHARD_COUNT,
    "cluster.shard_count",
    Kind::Whole { min: 1, max: 65_536 },
    unset "any" e.g. "1024",
    "A manager with another count refuses this executor."
);
key!(
    PROFILE,
    "lease.profile",
    Kind::OneOf(&["wan", "lan", "fast"]),
    "wan",
    "Sets duration and call_deadline_floor: wan 60s and 10s, lan 12s and 2s, fast 3s and 500ms."
);
key!(
    LEASE_DURATION,
    "lease.duration",
    Kind::Duration { min: MS, max: DAY },
    unset "as lease.profile says" e.g. "60s",
    "At least 3 x call_deadline_floor; below 6 x there is a warning. An executor's own setting counts only until its first grant."
);
key!(
    CALL_DEADLINE_FLOOR,
    "lease.call_deadline_floor",
    Kind::Duration { min: MS, max: HOUR },
    unset "as lease.profile says" e.g. "10s",
    "The minimum timeout of one attempt to register or renew."
);
key!(
    ALLOWANCE,
    "lease.allowance",
    Kind::Allowance,
    "0.1%",
    "The tolerated difference in clock rates. It covers normal NTP operation, not a large slew."
);
key!(
    SETTLE,
    "rebalance.settle",
    Kind::Duration { min: Duration::ZERO, max: Duration::from_secs(10) },
    "3s",
    "How long a cold cluster waits after its first registration, so that the first executor is not given everything."
);
key!(
    MAX_MOVES,
    "rebalance.max_moves_per_pass",
    Kind::Whole { min: 1, max: 65_536 },
    "128",
    "The most moves at once, each until its shard is served. Shards without an owner do not count."
);
key!(
    STORE_URL,
    "store.url",
    Kind::SharedStorage("PATH"),
    "sqlite:leasehold-data/manager.db",
    "Where the manager keeps its state; see docs/deploy/database.md, also for passwords."
);
key!(
    REQUEST_TIMEOUT,
    "store.request_timeout",
    Kind::Duration { min: MS, max: HOUR },
    "3s",
    "With standbys: how long one exchange may take. At most half of leadership.leader_lease_ttl."
);
key!(
    COMPACTION_RETENTION,
    "store.compaction_retention_revisions",
    Kind::Whole { min: 0, max: 1_000_000_000 },
    "1000",
    "With etcd: how many revisions compaction keeps. Set 0 to turn compaction off if etcd is shared or lets only \
     root compact."
);
key!(
    STORE_USER,
    "store.user",
    Kind::Name,
    unset "no user" e.g. "leasehold",
    "With etcd: the user name. Needs password_file."
);
key!(
    STORE_PASSWORD_FILE,
    "store.password_file",
    Kind::File,
    unset "no password" e.g. "/etc/leasehold/etcd-password",
    "With etcd: the file whose first line is the user's password."
);
key!(
    STORE_CA_FILE,
    "store.ca_file",
    Kind::File,
    unset "none; https needs it" e.g. "/etc/leasehold/etcd-ca.pem",
    "With etcd over https: the CA certificates, in PEM."
);
key!(
    STORE_CERT_FILE,
    "store.cert_file",
    Kind::File,
    unset "none" e.g. "/etc/leasehold/etcd-client.pem",
    "With etcd over https: this process's certificate, in PEM. Together with key_file."
);
key!(
    STORE_KEY_FILE,
    "store.key_file",
    Kind::File,
    unset "none" e.g. "/etc/leasehold/etcd-client.key",
    "With etcd over https: the key of cert_file, in PEM."
);
key!(
    STANDBYS,
    "leadership.standbys",
    Kind::OneOf(&["false", "true"]),
    "false",
    "With PostgreSQL: whether further managers stand by. Otherwise a second one exits. etcd always has standbys."
);
key!(
    CHECK_JOIN_TOKENS,
    "leadership.check_join_tokens",
    Kind::OneOf(&["false", "true"]),
    "true",
    "Whether a starting manager exits if it shares no join token with a live one. Switch it off to replace a leaked token."
);
key!(
    LEADER_LEASE_TTL,
    "leadership.leader_lease_ttl",
    Kind::Duration { min: Duration::from_secs(2), max: HOUR },
    "10s",
    "With standbys: how soon a silent leader is replaced. etcd uses whole seconds and may grant more."
);
key!(
    STANDBY_GRPC,
    "leadership.standby_grpc",
    Kind::OneOf(&["closed", "redirect"]),
    "closed",
    "What a standby does with its gRPC port. closed: only the leader listens. redirect: it answers \
     NOT_LEADER with the leader's address, and every manager is ready."
);
key!(
    LEADERSHIP_ADDRESS,
    "leadership.address",
    Kind::Address,
    unset "listen.grpc" e.g. "10.0.0.1:7470",
    "With standbys: where this manager is reached while it leads. Needed when listen.grpc is a wildcard such as 0.0.0.0."
);
key!(MANAGER_GRPC, "listen.grpc", Kind::Listen, "127.0.0.1:7470", "Where gRPC is served.");
key!(
    MANAGER_HTTP,
    "listen.http",
    Kind::Listen,
    "127.0.0.1:7471",
    "Where HTTP is served, with /livez, /readyz and /metrics."
);
key!(EXECUTOR_GRPC, "listen.grpc", Kind::Listen, "127.0.0.1:7480", "Where gRPC is served.");
key!(
    EXECUTOR_HTTP,
    "listen.http",
    Kind::Listen,
    "127.0.0.1:7481",
    "Where HTTP is served, with /livez, /readyz and /metrics."
);
key!(GATEWAY_GRPC, "listen.grpc", Kind::Listen, "127.0.0.1:7490", "Where gRPC is served.");
key!(
    GATEWAY_HTTP,
    "listen.http",
    Kind::Listen,
    "127.0.0.1:7491",
    "Where HTTP is served, with /livez, /readyz and /metrics."
);
key!(
    EXECUTOR_NAME,
    "executor.name",
    Kind::Name,
    unset "the advertised address, with '-' for every other character" e.g. "executor-1",
    "This executor's name: stable across restarts, unique in the cluster."
);
key!(
    EXECUTOR_ADDRESS,
    "executor.address",
    Kind::Address,
    unset "listen.grpc" e.g. "10.0.0.5:7480",
    "Where managers and gateways dial this executor. Needed when listen.grpc is a wildcard such as 0.0.0.0."
);
key!(
    EXECUTOR_MANAGERS,
    "executor.managers",
    Kind::Addresses,
    "127.0.0.1:7470",
    "The managers to register with, tried in turn."
);
key!(
    ZONE,
    "executor.zone",
    Kind::Name,
    unset "no zone" e.g. "zone-a",
    "This executor's failure domain. It does not affect placement."
);
key!(
    WEIGHT,
    "executor.weight",
    Kind::Whole { min: 1, max: 1000 },
    "100",
    "This executor's share of the shards relative to the others'."
);
key!(
    HANDOFF_GRACE,
    "executor.handoff_grace",
    Kind::Duration { min: Duration::ZERO, max: HOUR },
    unset "10s, in lease.profile fast 3s" e.g. "10s",
    "How long running invocations may take to finish when their shard is given up."
);
key!(
    REGISTRATION_PATIENCE,
    "executor.registration_patience",
    Kind::Duration { min: MS, max: DAY },
    "60s",
    "How long a starting executor waits for a manager before it exits. At least one attempt's timeout."
);
key!(
    AGENTS_IN_MEMORY,
    "agents.max_in_memory",
    Kind::Whole { min: 1, max: 10_000_000 },
    "10000",
    "How many agents may be in memory. The longest idle one makes room; if none is idle, the call is refused with \
     OVERLOADED."
);
key!(
    AGENTS_QUEUE,
    "agents.queue",
    Kind::Whole { min: 1, max: 65_536 },
    "256",
    "The most invocations that wait for one agent. More get OVERLOADED."
);
key!(
    AGENTS_IDLE_AFTER,
    "agents.idle_after",
    Kind::Duration { min: Duration::ZERO, max: Duration::from_secs(30 * 24 * 3600) },
    "10m",
    "Idle time after which an agent leaves memory until its next call. 0s: only when max_in_memory is reached."
);
key!(
    BRIDGE_APPS,
    "bridge.apps",
    Kind::Apps,
    unset "none" e.g. "cart=http://127.0.0.1:9000",
    "Agent types whose behaviour is an application, called over HTTP or HTTPS (docs/agents/reference.md)."
);
key!(
    BRIDGE_CA_FILE,
    "bridge.ca_file",
    Kind::File,
    unset "the system's certificates" e.g. "/etc/leasehold/apps-ca.pem",
    "With applications over https: the CA certificates, in PEM."
);
key!(
    BRIDGE_TIMEOUT,
    "bridge.timeout",
    Kind::Duration { min: MS, max: Duration::from_secs(300) },
    "10s",
    "How long one attempt to ask an application may take. Attempts are repeated while the caller waits."
);
key!(
    BRIDGE_CALLS,
    "bridge.calls",
    Kind::Whole { min: 1, max: 65_536 },
    "64",
    "The most calls at once to one application. More wait."
);
key!(
    OPLOG_URL,
    "oplog.url",
    Kind::Storage("DIR"),
    "sqlite:leasehold-data/oplogs",
    "The oplog store, which all executors must share; see docs/deploy/database.md. sqlite: works on one machine only."
);
key!(
    OPLOG_CA_FILE,
    "oplog.ca_file",
    Kind::File,
    unset "the system's certificates" e.g. "/etc/leasehold/redis-ca.pem",
    "With oplogs in rediss: the CA certificates, in PEM."
);
key!(
    SNAPSHOT_EVERY,
    "oplog.snapshot_every",
    Kind::Whole { min: 1, max: 1_000_000 },
    "100",
    "The number of entries between snapshots. Recovery replays at most this many."
);
key!(
    STEP_AROUND_AFTER,
    "oplog.step_around_after",
    Kind::Duration { min: Duration::from_millis(50), max: Duration::from_secs(5) },
    unset "1s, in lease.profile fast 500ms" e.g. "1s",
    "With oplogs in sqlite: how long the write lock may be held without a commit before other executors continue in \
     a copy of the database."
);
key!(
    ARCHIVE_TO,
    "oplog.archive.to",
    Kind::OneOf(&["none", "list", "blobs"]),
    "none",
    "Where old entries are archived. none: nowhere. list: in the oplog store. blobs: at oplog.archive.url. Archived \
     entries stay readable if this changes."
);
key!(
    ARCHIVE_AFTER_ENTRIES,
    "oplog.archive.after_entries",
    Kind::Whole { min: 1, max: 1_000_000 },
    "1000",
    "How many of an agent's newest entries are not archived until after_age."
);
key!(
    ARCHIVE_AFTER_AGE,
    "oplog.archive.after_age",
    Kind::Duration { min: Duration::from_secs(1), max: Duration::from_secs(365 * 24 * 3600) },
    "1h",
    "The age at which any entry is archived, counted from when its executor wrote or loaded it."
);
key!(
    ARCHIVE_EPHEMERAL,
    "oplog.archive.ephemeral",
    Kind::List,
    unset "none" e.g. "session",
    "Agent types that append straight to the archive. With blobs, each append waits for blob storage."
);
key!(
    ARCHIVE_URL,
    "oplog.archive.url",
    Kind::Archive,
    unset "there is none" e.g. "s3://my-bucket/leasehold",
    "The archive's directory or bucket, the same for all executors. Objects go below CLUSTER/. Two oplog stores \
     must never share that prefix."
);
key!(
    ARCHIVE_ENDPOINT,
    "oplog.archive.endpoint",
    Kind::Endpoint,
    unset "Amazon's" e.g. "https://s3.example:9000",
    "With s3: where the storage is served."
);
key!(
    ARCHIVE_REGION,
    "oplog.archive.region",
    Kind::Region,
    unset "of AWS_REGION or AWS_DEFAULT_REGION; with an endpoint us-east-1 if there is none" e.g. "eu-central-1",
    "With s3: the bucket's region."
);
key!(
    ARCHIVE_CREDENTIALS_FILE,
    "oplog.archive.credentials_file",
    Kind::File,
    unset "AWS_ACCESS_KEY_ID and AWS's other variables" e.g. "/etc/leasehold/s3-credentials",
    "With s3: an AWS credentials file with a section [default]. It is read again when it changes."
);
key!(
    ARCHIVE_CA_FILE,
    "oplog.archive.ca_file",
    Kind::File,
    unset "the system's certificates" e.g. "/etc/leasehold/s3-ca.pem",
    "With s3 over https: the CA certificates, in PEM."
);
key!(
    ARCHIVE_ALLOW_HTTP,
    "oplog.archive.allow_http",
    Kind::OneOf(&["no", "yes"]),
    "no",
    "With s3: whether an endpoint on another machine may be http://. Entries can then be read on the way."
);
key!(
    ARCHIVE_REQUEST_TIMEOUT,
    "oplog.archive.request_timeout",
    Kind::Duration { min: Duration::from_millis(100), max: Duration::from_secs(300) },
    "10s",
    "The timeout of one call to blob storage, including retries."
);
key!(
    CONNECTIONS,
    "limits.connections",
    Kind::Whole { min: 1, max: 1_000_000 },
    "4096",
    "The most connections at a listener, and a manager's routing watchers. Each executor of your service uses two."
);
key!(
    CALLS,
    "limits.calls",
    Kind::Whole { min: 16, max: 1_000_000 },
    "4096",
    "The most calls at once, without renewals. More get OVERLOADED."
);
key!(
    ROUTE_MANAGERS,
    "route.managers",
    Kind::Addresses,
    "127.0.0.1:7470",
    "The managers to read the routing table from, tried in turn."
);
key!(
    ROUTE_DEADLINE,
    "route.call_deadline",
    Kind::Duration { min: MS, max: HOUR },
    "30s",
    "The deadline for calls that set none, including retries. If it is not set, up and dev wait 60s for a request that they have sent."
);
key!(LOG_FORMAT, "log.format", Kind::OneOf(&["text", "json"]), "text", "The format of log lines.");
key!(
    LOG_LEVEL,
    "log.level",
    Kind::OneOf(&["error", "warn", "info", "debug", "trace"]),
    "info",
    "The minimum level that is logged."
);

/// Keys of `shard-manager`, in the order of its sample file.
pub(crate) static MANAGER: &[&Key] = &[
    &CLUSTER_NAME,
    &SHARD_COUNT,
    &crate::service::SERVICE,
    &security::JOIN_TOKEN_FILE,
    &PROFILE,
    &LEASE_DURATION,
    &CALL_DEADLINE_FLOOR,
    &ALLOWANCE,
    &SETTLE,
    &MAX_MOVES,
    &crate::placement::BY,
    &crate::placement::LOAD_WARNING,
    &crate::membership::HEARTBEAT,
    &crate::membership::LIVENESS,
    &crate::membership::RECONNECT_GRACE,
    &STORE_URL,
    &REQUEST_TIMEOUT,
    &COMPACTION_RETENTION,
    &STORE_USER,
    &STORE_PASSWORD_FILE,
    &STORE_CA_FILE,
    &STORE_CERT_FILE,
    &STORE_KEY_FILE,
    &STANDBYS,
    &LEADER_LEASE_TTL,
    &STANDBY_GRPC,
    &LEADERSHIP_ADDRESS,
    &CHECK_JOIN_TOKENS,
    &crate::failover::DEMOTION_TIME,
    &crate::witness::MANAGERS,
    &crate::witness::LEASE,
    &crate::witness::RIDE_THROUGH,
    &MANAGER_GRPC,
    &MANAGER_HTTP,
    &security::ADMIN_TOKEN_FILE,
    &security::CERT_FILE,
    &security::KEY_FILE,
    &security::CA_FILE,
    &security::CLIENT_AUTH,
    &security::SERVER_NAME,
    &security::TRANSITION,
    &CONNECTIONS,
    &CALLS,
    &LOG_FORMAT,
    &LOG_LEVEL,
];

/// Keys of `shard-executor`, in the order of its sample file.
pub(crate) static EXECUTOR: &[&Key] = &[
    &CLUSTER_NAME,
    &EXPECTED_SHARD_COUNT,
    &security::JOIN_TOKEN_FILE,
    &EXECUTOR_NAME,
    &EXECUTOR_ADDRESS,
    &EXECUTOR_MANAGERS,
    &crate::uplink::VIA,
    &crate::uplink::GATEWAYS,
    &crate::uplink::PROXY_FROM_ENV,
    &ZONE,
    &WEIGHT,
    &crate::placement::STOP_DRAIN,
    &HANDOFF_GRACE,
    &REGISTRATION_PATIENCE,
    &PROFILE,
    &LEASE_DURATION,
    &CALL_DEADLINE_FLOOR,
    &ALLOWANCE,
    &EXECUTOR_GRPC,
    &EXECUTOR_HTTP,
    &AGENTS_IN_MEMORY,
    &AGENTS_QUEUE,
    &AGENTS_IDLE_AFTER,
    &crate::uses::AGENTS_USES,
    &BRIDGE_APPS,
    &BRIDGE_CA_FILE,
    &BRIDGE_TIMEOUT,
    &BRIDGE_CALLS,
    &OPLOG_URL,
    &OPLOG_CA_FILE,
    &SNAPSHOT_EVERY,
    &STEP_AROUND_AFTER,
    &ARCHIVE_TO,
    &ARCHIVE_AFTER_ENTRIES,
    &ARCHIVE_AFTER_AGE,
    &ARCHIVE_EPHEMERAL,
    &ARCHIVE_URL,
    &ARCHIVE_ENDPOINT,
    &ARCHIVE_REGION,
    &ARCHIVE_CREDENTIALS_FILE,
    &ARCHIVE_CA_FILE,
    &ARCHIVE_ALLOW_HTTP,
    &ARCHIVE_REQUEST_TIMEOUT,
    &security::CERT_FILE,
    &security::KEY_FILE,
    &security::CA_FILE,
    &security::CLIENT_AUTH,
    &security::SERVER_NAME,
    &security::TRANSITION,
    &CONNECTIONS,
    &CALLS,
    &LOG_FORMAT,
    &LOG_LEVEL,
];

/// Keys of `shard-executor route`, in the order of its sample file.
pub(crate) static GATEWAY: &[&Key] = &[
    &CALLED_CLUSTER,
    &security::JOIN_TOKEN_FILE,
    &ROUTE_MANAGERS,
    &ROUTE_DEADLINE,
    &crate::forwarding::STOP_GRACE,
    &crate::forwarding::IDLE_TIMEOUT,
    &crate::forwarding::FORWARD,
    &crate::forwarding::KEY,
    &crate::forwarding::TRUST_KEY_HEADER,
    &crate::forwarding::KEYLESS,
    &crate::forwarding::BUFFER_UPLOADS,
    &crate::forwarding::BUFFER_SPACE,
    &crate::forwarding::CHECK_HOSTS,
    &crate::forwarding::CORS_ORIGINS,
    &crate::forwarding::ACCESS_LOG,
    &crate::forwarding::TRUSTED_PROXIES,
    &crate::forwarding::UNDERSCORES,
    &crate::forwarding::CA_FILE,
    &crate::forwarding::SERVER_NAME,
    &security::CALLER_TOKEN_FILE,
    &GATEWAY_GRPC,
    &GATEWAY_HTTP,
    &crate::forwarding::API,
    &crate::tunnels::ADDRESS,
    &crate::tunnels::LISTEN,
    &crate::tunnels::LIMIT,
    &crate::tunnels::GRACE,
    &security::CERT_FILE,
    &security::KEY_FILE,
    &security::CA_FILE,
    &security::CLIENT_AUTH,
    &security::SERVER_NAME,
    &security::TRANSITION,
    &CONNECTIONS,
    &CALLS,
    &LOG_FORMAT,
    &LOG_LEVEL,
];

/// Every binary's command and its keys.
pub(crate) static BINARIES: &[(&str, &[&Key])] =
    &[("shard-manager", MANAGER), ("shard-executor", EXECUTOR), ("shard-executor route", GATEWAY)];
