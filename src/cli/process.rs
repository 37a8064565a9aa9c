//! What a process sets up once: logs, the panic hook, file modes.

use super::{Exit, Failure};
use crate::log_queue;
use leasehold_actors::supervision;
use leasehold_config::{Log, LogLevel};
use leasehold_model::poison;
use rustix::fs::{Mode, RawMode};
use std::fmt;
use std::io::{self, IsTerminal};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;
use tracing_subscriber::filter::{LevelFilter, ParseError, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt as logs};

/// What is logged, and how, where the command line overrides the configuration. Log lines go to standard error.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct LogOptions {
    /// What to log, overall or by target: `warn`, `info,leasehold=debug`
    #[arg(long = "log", value_name = "FILTER", env = "LEASEHOLD_LOG", global = true)]
    pub filter: Option<String>,
    /// How log lines look
    #[arg(long, value_enum, env = "LEASEHOLD_LOG_FORMAT", global = true)]
    pub log_format: Option<LogFormat>,
}

/// How log lines look.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// For people
    Text,
    /// One JSON object per line
    Json,
}

/// The log settings of commands that do one thing and end.
pub const QUIET: Log = Log { format: leasehold_config::LogFormat::Text, level: LogLevel::Warn };

/// Parses a log filter. A bare word that is not a level is refused: the parser would take it for a target, and nothing
/// else would be logged.
fn filter(text: &str) -> Result<Targets, Failure> {
    let refused = |why: &dyn fmt::Display| {
        Failure::new(Exit::Usage, format!("--log (or LEASEHOLD_LOG) {text:?} is not accepted: {why}"))
    };
    if let Some(word) = text.split(',').find(|part| !part.contains('=') && part.parse::<LevelFilter>().is_err()) {
        let levels = "off, error, warn, info, debug, trace";
        return Err(refused(&format_args!("{word:?} is no level; expected one of {levels}, or TARGET=LEVEL")));
    }
    text.parse().map_err(|error: ParseError| refused(&error))
}

/// Starts logging for the whole process. The command line's `options` override the `configured` settings. Call it once.
/// A thread of its own writes the lines; [`super::finish`] waits for the last ones.
///
/// # Errors
/// Exit code 64 when the filter cannot be read, 1 when logging was started before.
pub fn init_logging(options: &LogOptions, configured: Log) -> Result<(), Failure> {
    let given = options.filter.as_deref().filter(|text| !text.is_empty());
    let mut filter = filter(given.unwrap_or(configured.level.as_str()))?;
    if given.is_none() && configured.level == LogLevel::Info {
        // PostgreSQL sends a notice for each table that exists already.
        filter = filter.with_target("sqlx::postgres::notice", LevelFilter::WARN);
    }

    let json = match (options.log_format, configured.format) {
        (Some(format), _) => format == LogFormat::Json,
        (None, format) => format == leasehold_config::LogFormat::Json,
    };

    let queue = log_queue::start()
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot start the log's thread: {error}")))?;
    let layer = logs::layer().with_writer(queue).with_ansi(io::stderr().is_terminal());
    let layer = if json { layer.json().flatten_event(true).boxed() } else { layer.boxed() };
    tracing_subscriber::registry()
        .with(layer.with_filter(filter))
        .try_init()
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot start logging: {error}")))
}

/// Installs a panic hook that prints the panic and aborts the process. It applies to every thread, and also to agents.
///
/// Use [`abort_on_unsupervised_panic`] instead if supervised actors should be restarted after a panic.
pub fn abort_on_panic(binary: &'static str) {
    std::panic::set_hook(Box::new(move |panic| abort(binary, panic)));
}

/// From now on a panic aborts the process, unless it is in an actor that is restarted: an agent, a leadership or one of
/// its sessions. A process in which some other part has died must not keep renewing its lease or admitting calls.
///
/// The process also aborts when it uses a lock that such an actor held as it panicked.
pub fn abort_on_unsupervised_panic(binary: &'static str) {
    poison::abort_with(abort_at_poisoned_lock);
    std::panic::set_hook(Box::new(move |panic| {
        if !supervision::spares(panic) {
            abort(binary, panic);
        }
    }));

    #[cfg(feature = "planted-panics")]
    supervision::planted::watch_folder();
}

fn abort(binary: &str, panic: &PanicHookInfo<'_>) -> ! {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("unnamed");
    // The message bypasses `tracing`, which may be what panicked.
    log_queue::write_last(&format!("{binary}: a broken invariant on thread {name}: {panic}; stopping at once"));
    std::process::abort();
}

fn abort_at_poisoned_lock() -> ! {
    log_queue::write_last("an actor panicked while it held a lock that others share; stopping at once");
    std::process::abort();
}

/// Makes the folders (0700) and files (0600) that this process creates from now on private to its user, because stores
/// hold executors' secrets and agents' data. Existing ones keep their mode. Call it before there is another thread.
pub fn keep_private() {
    let before = rustix::process::umask(Mode::RWXG | Mode::RWXO);
    FIRST_UMASK.get_or_init(|| before);
}

static FIRST_UMASK: OnceLock<Mode> = OnceLock::new();

/// The umask that the process had before [`keep_private`], so that a child can get it back.
pub(crate) fn first_umask() -> Option<RawMode> {
    FIRST_UMASK.get().map(Mode::bits)
}
