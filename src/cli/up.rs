//! `shard-manager up`: runs a *unit* (a manager, a gateway and the user's application) until it is told to stop.

use super::config::{ConfigOptions, show_values};
use super::{Exit, Failure, LogOptions, Signals, init_logging};
use crate::log_queue;
use crate::unit::{HungAfter, StopTimes};
use crate::up::{Options, Plan, Unit};
use leasehold_config::{ShownValue, Source, show_duration};
use std::collections::BTreeSet;

#[derive(Debug, Clone, clap::Args)]
pub(super) struct UpArgs {
    #[command(flatten)]
    options: Options,
    /// Print the effective settings, and start nothing
    #[arg(long)]
    show: bool,
    /// With --show: for programs
    #[arg(long, requires = "show")]
    json: bool,
}

pub(super) async fn run(args: UpArgs, config: &ConfigOptions, log: &LogOptions) -> Result<Exit, Failure> {
    // Install the signal handlers first. If this is process 1 of a container, the kernel drops any signal for which it
    // has no handler.
    let mut signals = Signals::for_server()?;
    let folder = tempfile::Builder::new().prefix("leasehold-up-").tempdir().map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot make a temporary folder: {error}; set TMPDIR to a writable one"))
    })?;
    let plan = Plan::make(args.options, config.sources(Vec::new()), folder.path()).await?;
    let warnings = BTreeSet::from_iter(plan.manager.warnings.iter().chain(&plan.gateway.warnings));

    if args.show {
        return show_values(&shown(&plan), warnings, args.json).map(|()| Exit::Fine);
    }

    init_logging(log, plan.manager.config.log)?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }

    let within = plan.times.end;
    let once = plan.options.once;
    let unit = tokio::select! {
        unit = Unit::start(plan, folder) => unit?,
        signal = signals.recv() => {
            tracing::info!(%signal, "stopped before it had started");
            return Ok(if once { Exit::TryAgain } else { Exit::Fine });
        }
    };

    tokio::select! {
        signal = signals.recv() => tracing::info!(%signal, ?within, "stopping; a later Ctrl-C stops at once"),
        true = unit.has_run(), if once => {}
        failure = unit.ended() => {
            tracing::error!(%failure, ?within, "the unit cannot go on, and stops");
            signals.unless_forced(unit.stop(false)).await?;
            return Err(failure);
        }
    }

    let statuses = unit.statuses();
    signals.unless_forced(unit.stop(!once)).await?;
    if once && statuses.exit_code() != 0 {
        // `Exit` cannot carry the application's code. Exiting here is safe: the unit has stopped, and has removed its
        // files.
        log_queue::flush();
        std::process::exit(statuses.exit_code());
    }
    Ok(Exit::Fine)
}

/// The settings that `--show` prints. The manager's come first, then the gateway's keys that the manager lacks, and
/// then the settings of `up` itself.
fn shown(plan: &Plan) -> Vec<ShownValue> {
    let mut shown = plan.manager.render_show();
    let known = BTreeSet::from_iter(shown.iter().map(|it| it.key.clone()));
    shown.extend(plan.gateway.render_show().into_iter().filter(|it| !known.contains(&it.key)));

    let profile = Source::Profile("up").to_string();
    for value in &mut shown {
        let origin =
            if value.source == profile { plan.origin(&value.key) } else { plan.options.variable_of(&value.key) };
        value.source = origin.unwrap_or(&value.source).to_owned();
    }

    let StopTimes { drain, grace, notice, kill, cut, .. } = plan.times;
    let time = |key, time, note| (key, show_duration(time), "a share of --stop-within", note);
    let hung_after = match plan.options.hung_after.unwrap_or_default() {
        HungAfter::Derived => "30s, or twice stall_timeout".to_owned(),
        HungAfter::Time(time) => show_duration(time),
        HungAfter::Never => "never".to_owned(),
    };
    let own = [
        (
            "up.public",
            plan.gateway.config.listen.http.to_string(),
            "--port",
            "the port for the load balancer, at the address of --bind",
        ),
        (
            "up.connections",
            plan.gateway.config.limits.connections.to_string(),
            "the limit of open files, or limits.connections",
            "the most connections at the public port",
        ),
        ("up.address", plan.place.host.clone(), "--address, or found", "where other units reach this one"),
        ("up.application", plan.application_port().0.to_string(), "--cluster-port + 2", "its HOST and PORT"),
        ("up.copies", plan.options.copies.to_string(), "--copies", "further ones listen from --cluster-port + 4 on"),
        (
            "up.hung_after",
            hung_after,
            "--hung-after",
            "the silence after which the application is killed; by default 10m until it listens",
        ),
        ("up.manager", plan.place.runs_manager().to_string(), "--peers", "whether this unit runs a manager"),
        time("up.stop_drain", drain, "how long the application serves on while its shards move"),
        time("up.grace", grace, "how long a hand-over waits for calls and flushes"),
        time("up.notice", notice, "how long the load balancer has to notice a stop"),
        time("up.kill", kill, "when the application gets SIGKILL"),
        time("up.cut", cut, "when requests are cut, and the manager resigns at the latest"),
    ];
    shown.extend(own.map(|(key, value, source, note)| ShownValue {
        key: key.to_owned(),
        value,
        source: source.to_owned(),
        derived: true,
        note: note.to_owned(),
    }));
    shown
}
