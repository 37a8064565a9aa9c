//! Classifies the errors of etcd's client: was the call carried out, and can another endpoint do better?

use leasehold_credentials::explain_refusal;
use std::error::Error as _;
use tonic::{Code, ConnectError, Status};

/// A bound that etcd's flags set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limit {
    /// `--max-txn-ops`.
    Operations,
    /// `--max-request-bytes`.
    Bytes,
}

impl Limit {
    /// The flag, with its default.
    pub const fn flag(self) -> &'static str {
        match self {
            Self::Operations => "--max-txn-ops (128 by default)",
            Self::Bytes => "--max-request-bytes (1572864 by default)",
        }
    }
}

/// What is known of a call that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The call never reached a server that would carry it out. Another endpoint may succeed.
    NotSent(String),
    /// The server refused the call, such as for its credentials or a missing permission. It was not carried out.
    Refused(String),
    /// The call has more operations, or more bytes, than this etcd takes. It was not carried out.
    TooLarge(Limit, String),
    /// The server is done with the call, but may have written despite the error. If etcd exceeds its quota *while* it
    /// applies a transaction, it applies it and answers "no space". Reading the keys back shows the outcome.
    Ended(String),
    /// The revision asked for was compacted away.
    Compacted(String),
    /// The call may have been carried out, or may still be.
    Unknown(String),
}

impl Failure {
    /// Whether the endpoint may be at fault, so that the next call should use another endpoint.
    pub(crate) const fn is_of_the_endpoint(&self) -> bool {
        match self {
            Self::NotSent(_) | Self::Unknown(_) => true,
            Self::Refused(_) | Self::TooLarge(..) | Self::Ended(_) | Self::Compacted(_) => false,
        }
    }

    /// Whether the member answered that it has no leader.
    pub(crate) fn is_no_leader(&self) -> bool {
        self.why().contains(NO_LEADER)
    }

    pub(crate) fn why(&self) -> &str {
        match self {
            Self::NotSent(why)
            | Self::Refused(why)
            | Self::TooLarge(_, why)
            | Self::Ended(why)
            | Self::Compacted(why)
            | Self::Unknown(why) => why,
        }
    }
}

// etcd's own clients tell errors with the same code apart by these texts, so the texts are part of its protocol.

/// The member has no leader, and has not looked at the call.
const NO_LEADER: &str = "etcdserver: no leader";
/// The member does not vote yet, and has not looked at the call. The status code depends on etcd's version.
const LEARNER: &str = "etcdserver: rpc not supported for learner";
/// The member has not learnt the cluster's version yet, and has not looked at the call.
const NOT_CAPABLE: &str = "etcdserver: not capable";
/// A user or role has changed since the token was signed (`--auth-token=jwt`). Nothing was applied, and a new login
/// helps.
const OLD_TOKEN: &str = "etcdserver: revision of auth store is old";
/// The client has tried to log in, but authentication is not enabled.
const NO_AUTHENTICATION: &str = "etcdserver: authentication is not enabled";
/// Authentication is enabled, but the client has not logged in. Nothing was applied.
const NOT_LOGGED_IN: &str = "etcdserver: user name is empty";
/// A login was refused. Any call can fail with this, because the client logs in again by itself when its token is
/// refused.
const WRONG_PASSWORD: &str = "etcdserver: authentication failed, invalid user ID or password";
/// The transaction exceeds a [`Limit`], and was not proposed.
const TOO_MANY_OPERATIONS: &str = "etcdserver: too many operations in txn request";
const TOO_LARGE: &str = "etcdserver: request is too large";
/// The request exceeds even the limit of the server's gRPC library, which is half a MiB above etcd's own.
const TOO_LARGE_TO_READ: &str = "grpc: received message larger than max";
/// The quota is used up, and the alarm NOSPACE is raised.
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
/// The advice that is added to [`NO_SPACE`].
const MAKE_ROOM: &str =
    "etcd is full (--quota-backend-bytes): compact it, defragment each member, then etcdctl alarm disarm";

/// Classifies an error of a call.
pub(crate) fn failure(error: &etcd_client::Error) -> Failure {
    use etcd_client::Error as E;
    match error {
        E::GRpcStatus(status) => of_status(status),
        // The client finds these errors before it sends anything.
        E::InvalidArgs(_)
        | E::InvalidUri(_)
        | E::InvalidMetadataValue(_)
        | E::EndpointError(_)
        | E::EndpointsNotManaged => Failure::NotSent(error.to_string()),
        E::TransportError(_)
        | E::IoError(_)
        | E::WatchError(_)
        | E::Utf8Error(_)
        | E::LeaseKeepAliveError(_)
        | E::ElectError(_)
        | E::Internal(_) => Failure::Unknown(caused(error.to_string(), error.source())),
    }
}

fn says(error: &etcd_client::Error, text: &str) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if status.message() == text)
}

/// Whether etcd refused a login because its authentication is not enabled.
pub(crate) fn has_no_authentication(error: &etcd_client::Error) -> bool {
    says(error, NO_AUTHENTICATION)
}

/// Whether etcd refused a call because its client has not logged in, or has failed to log in again.
pub(crate) fn needs_login(error: &etcd_client::Error) -> bool {
    says(error, NOT_LOGGED_IN) || says(error, WRONG_PASSWORD)
}

fn of_status(status: &Status) -> Failure {
    let why = text(status);
    if never_connected(status) || [LEARNER, NOT_CAPABLE].contains(&status.message()) {
        return Failure::NotSent(why);
    }

    match status.code() {
        Code::Unavailable if status.message() == NO_LEADER => Failure::NotSent(why),
        Code::InvalidArgument if status.message() == OLD_TOKEN => Failure::NotSent(why),
        // This error comes from the client's attempt to renew its token. It renews only after etcd has refused the call
        // for its old token, so the call was not carried out.
        Code::FailedPrecondition if status.message() == NO_AUTHENTICATION => Failure::NotSent(why),
        Code::InvalidArgument if status.message() == TOO_MANY_OPERATIONS => Failure::TooLarge(Limit::Operations, why),
        Code::InvalidArgument if status.message() == TOO_LARGE => Failure::TooLarge(Limit::Bytes, why),
        Code::ResourceExhausted if status.message().starts_with(TOO_LARGE_TO_READ) => {
            Failure::TooLarge(Limit::Bytes, why)
        }
        Code::ResourceExhausted if status.message() == NO_SPACE => Failure::Ended(format!("{why}; {MAKE_ROOM}")),
        Code::Unauthenticated
        | Code::PermissionDenied
        | Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::Unimplemented
        | Code::NotFound => Failure::Refused(why),
        // A quota is used up, or too many requests are queued.
        Code::ResourceExhausted => Failure::Ended(why),
        Code::OutOfRange => Failure::Compacted(why),
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::DeadlineExceeded
        | Code::AlreadyExists
        | Code::Aborted
        | Code::Internal
        | Code::Unavailable
        | Code::DataLoss => Failure::Unknown(why),
    }
}

/// Whether the call failed while connecting, so that it cannot have been sent.
fn never_connected(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// The message of `status` with its causes, because "transport error" alone does not say what is wrong.
fn text(status: &Status) -> String {
    let refusal = explain_refusal(status, "store.ca_file");
    format!("etcd: {}", refusal.unwrap_or_else(|| caused(status.message().to_owned(), status.source())))
}

/// Appends to `text` the message of each cause that it does not contain yet.
fn caused(mut text: String, mut cause: Option<&(dyn std::error::Error + 'static)>) -> String {
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(code: Code, message: &str) -> Failure {
        failure(&etcd_client::Error::GRpcStatus(Status::new(code, message)))
    }

    #[test]
    fn only_what_was_provably_not_carried_out_is_said_to_be() {
        let text = |message: &str| format!("etcd: {message}");
        let cases = [
            (Code::Unavailable, "etcdserver: no leader", Failure::NotSent as fn(String) -> Failure),
            (Code::Unavailable, "etcdserver: request timed out", Failure::Unknown),
            (Code::Unavailable, "etcdserver: leader changed", Failure::Unknown),
            (Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost", Failure::Unknown),
            (Code::ResourceExhausted, "etcdserver: too many requests", Failure::Ended),
            (Code::PermissionDenied, "etcdserver: permission denied", Failure::Refused),
            (Code::Unauthenticated, "etcdserver: invalid auth token", Failure::Refused),
            (Code::InvalidArgument, "etcdserver: revision of auth store is old", Failure::NotSent),
            (Code::FailedPrecondition, "etcdserver: authentication is not enabled", Failure::NotSent),
            (Code::InvalidArgument, "etcdserver: user name is empty", Failure::Refused),
            (Code::InvalidArgument, "etcdserver: duplicate key given in txn request", Failure::Refused),
            (Code::InvalidArgument, "etcdserver: too many operations in txn request", |why| {
                Failure::TooLarge(Limit::Operations, why)
            }),
            (Code::InvalidArgument, "etcdserver: request is too large", |why| Failure::TooLarge(Limit::Bytes, why)),
            (Code::ResourceExhausted, "grpc: received message larger than max (1589248 vs. 1048576)", |why| {
                Failure::TooLarge(Limit::Bytes, why)
            }),
            (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted", Failure::Compacted),
            (Code::Unknown, "transport error", Failure::Unknown),
            (Code::Cancelled, "h2 protocol error", Failure::Unknown),
            (Code::DeadlineExceeded, "", Failure::Unknown),
            (Code::Internal, "", Failure::Unknown),
        ];
        for (code, message, expected) in cases {
            assert_eq!(status(code, message), expected(text(message)), "{code:?} {message}");
        }
        let full = status(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
        assert!(matches!(&full, Failure::Ended(why) if why.contains("space exceeded") && why.contains("alarm disarm")));
        let refused = Status::from_error(Box::new(ConnectError("connection refused".into())));
        assert_eq!(refused.code(), Code::Unavailable);
        assert!(matches!(failure(&etcd_client::Error::GRpcStatus(refused)), Failure::NotSent(_)));
    }
}
