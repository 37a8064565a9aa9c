//! The command lines of both binaries, and what they share: exit codes, output, logging, the panic hook and signals. It
//! is not meant for services that embed the library.
//!
//! A command is a function that returns `Result<Exit, Failure>`, and [`finish`] turns that into the process's exit
//! code. Answers go to standard output through [`say`] and [`show`]. Logs, progress and errors go to standard error, so
//! that a program which reads the output gets only the answer.

mod agents;
pub mod checkpoint;
pub mod config;
mod credentials;
mod dev;
mod dev_tls;
pub mod executor;
mod history;
mod hold;
pub mod load;
pub mod manager;
mod oplog;
mod output;
mod process;
mod security_status;
mod serve;
mod signals;
pub(crate) mod status;
pub mod summary;
pub mod target;
mod up;
mod variables;
pub mod words;
mod wrong_port;

use output::patiently;
pub use output::{say, show, table};
pub(crate) use process::first_umask;
pub use process::{
    LogFormat, LogOptions, QUIET, abort_on_panic, abort_on_unsupervised_panic, init_logging, keep_private,
};
pub use signals::{Signal, Signals};

use crate::log_queue;
use leasehold_model::InvalidValue;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::forwarding::KeySource;
use leasehold_model::refusal::Class;
use std::fmt::Display;
use std::process::ExitCode;
use std::str::FromStr;

/// How a command ended, for scripts (`sysexits.h` where it has a number for it).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// 0: success.
    Fine,
    /// 1: something failed or is degraded.
    Failed,
    /// 64: the command line is wrong, or has an unknown name.
    Usage,
    /// 69: nobody answers, or the port belongs to something else.
    NobodyAnswers,
    /// 75: try again. The store is locked or down, or the outcome is unknown.
    TryAgain,
    /// 77: not permitted.
    NotPermitted,
    /// 78: the configuration is wrong, or does not match the store or the cluster.
    BadConfiguration,
}

impl Exit {
    /// The number.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::Fine => 0,
            Self::Failed => 1,
            Self::Usage => 64,
            Self::NobodyAnswers => 69,
            Self::TryAgain => 75,
            Self::NotPermitted => 77,
            Self::BadConfiguration => 78,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// Why a command could not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The exit code it ends with.
    pub exit: Exit,
    /// The message for the user, without a trailing newline. If it is empty, nothing is printed.
    pub message: String,
}

impl Failure {
    /// Ends with `exit` after saying `message`.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    /// Ends quietly with exit code 0, because the reader of our output has gone, as with `| head`.
    #[must_use]
    pub const fn reader_gone() -> Self {
        Self { exit: Exit::Fine, message: String::new() }
    }

    /// The same failure with `context: ` before its message.
    #[must_use]
    pub fn about(mut self, context: &str) -> Self {
        if !self.message.is_empty() {
            self.message = format!("{context}: {}", self.message);
        }
        self
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        let exit = match &error {
            CallError::Refused(refusal) => exit_for(refusal),
            CallError::Unreachable(_) if error.is_certificate_refused() => Exit::NotPermitted,
            CallError::Unreachable(_) => Exit::NobodyAnswers,
            CallError::Unknown(_) => Exit::TryAgain,
        };
        let CallError::Refused(Refusal::NotLeader { leader }) = &error else {
            return Self::new(exit, error.to_string());
        };

        // If the refusal names a leader, the client has tried that one too.
        let cause =
            leader.as_ref().map_or("it knows no leader".to_owned(), |it| format!("the leader {it} did not answer"));
        Self::new(
            exit,
            format!(
                "{error}, and {cause}; a standby takes over after leadership.leader_lease_ttl unless the store is down, \
                 so try again, or ask `shard-manager status`"
            ),
        )
    }
}

impl From<InvalidValue> for Failure {
    fn from(error: InvalidValue) -> Self {
        Self::new(Exit::Usage, error.to_string())
    }
}

impl From<leasehold_config::ConfigError> for Failure {
    fn from(error: leasehold_config::ConfigError) -> Self {
        Self::new(Exit::BadConfiguration, format!("the configuration is refused\n{error}"))
    }
}

impl From<leasehold_rpc::security::Error> for Failure {
    fn from(error: leasehold_rpc::security::Error) -> Self {
        let exit = if error.is_certificate_refused() { Exit::NotPermitted } else { Exit::BadConfiguration };
        Self::new(exit, error.to_string())
    }
}

/// The exit code of a refusal.
pub(crate) fn exit_for(refusal: &Refusal) -> Exit {
    match (refusal, refusal.class()) {
        (Refusal::BadCredential(_), _) => Exit::NotPermitted,
        (Refusal::InvalidField(_), _) => Exit::Usage,
        (Refusal::Mismatch { .. }, _) => Exit::BadConfiguration,
        (_, Class::Retry) => Exit::TryAgain,
        (_, Class::Rejected | Class::Fatal) => Exit::Failed,
    }
}

/// A parser for a number from `least` to `most`. Clap's own parser would print the range in Rust's syntax.
pub(crate) fn number<T>(least: T, most: T) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static
where
    T: FromStr + PartialOrd + Display + Copy + Send + Sync + 'static,
{
    move |text| {
        let number = text.trim().parse().ok().filter(|number| (least..=most).contains(number));
        number.ok_or_else(|| format!("expected a number from {least} to {most}"))
    }
}

/// Checks a `--key`, and keeps its text for `route.key`.
pub(crate) fn key_source(text: &str) -> Result<String, InvalidValue> {
    text.trim().parse::<KeySource>().map(|_| text.to_owned())
}

/// Parses the command line. Help and version are printed and end with 0; anything wrong is explained and ends with 64.
///
/// # Errors
/// The exit code to end with at once. The help or the error has been printed.
pub fn parse<P: clap::Parser>() -> Result<P, ExitCode> {
    let mut command = variables::lenient(P::command());
    let matches = command.try_get_matches_from_mut(config::gather_sets(std::env::args_os()));
    let parsed = matches
        .and_then(|mut matches| P::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command)));

    parsed.map_err(|error| {
        let error = variables::explain(error, &P::command());
        // Nothing can be done about a standard error that is closed.
        drop(error.print());
        ExitCode::from(if error.use_stderr() { Exit::Usage } else { Exit::Fine })
    })
}

/// Prints why a command failed, if it did, and returns the exit code for the process.
pub fn finish(ended: Result<Exit, Failure>) -> Exit {
    log_queue::flush();
    match ended {
        Ok(exit) => exit,
        Err(failure) => {
            if !failure.message.is_empty() {
                log_queue::write_last(&format!("error: {}", failure.message));
            }
            failure.exit
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_model::refusal::{Credential, Mismatch};

    #[test]
    fn a_number_beyond_its_range_is_told_what_the_range_is() {
        let executors = number::<u8>(1, 16);
        assert_eq!((executors("1"), executors("16")), (Ok(1), Ok(16)));
        for wrong in ["0", "17", "300", "x"] {
            assert_eq!(executors(wrong), Err("expected a number from 1 to 16".to_owned()), "{wrong}");
        }
    }

    #[test]
    fn every_kind_of_error_has_the_exit_code_that_scripts_expect() {
        let shard = leasehold_model::ShardId(3);
        let table: [(CallError, u8); 8] = [
            (CallError::unreachable("refused"), 69),
            (CallError::Unknown("timed out".into()), 75),
            (Refusal::ShardUnassigned { shard, why: "nobody".into() }.into(), 75),
            (Refusal::BadCredential(Credential::AdminToken).into(), 77),
            (Refusal::InvalidField(InvalidValue::new("shard", 9, "0 to 7")).into(), 64),
            (Refusal::Mismatch { what: Mismatch::Cluster, expected: "a".into(), actual: "b".into() }.into(), 78),
            (Refusal::InvocationRejected { why: "no".into() }.into(), 1),
            (Refusal::Superseded.into(), 1),
        ];
        for (error, code) in table {
            assert_eq!(Failure::from(error.clone()).exit.code(), code, "{error}");
        }
    }
}
