//! Where a command's configuration comes from, and `config check | show | default`.

use super::{Exit, Failure, say, show, table};
use crate::operator::text::path_flag;
use crate::serve::load_security;
use leasehold_config::{
    Configuration, Loaded, ShownValue, Sources, find_managers, find_security, load, render_default, typed,
};
use leasehold_model::Address;
use leasehold_model::secret::without_password;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::security::{Security, SecuritySettings};
use serde::Serialize;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;

/// Sources of configuration besides the environment.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct ConfigOptions {
    /// A TOML file [env: LEASEHOLD_CONFIG]
    #[arg(long, value_name = "FILE", global = true)]
    pub config: Option<PathBuf>,
    /// Set one key: `--set lease.profile=lan` (may be repeated; stronger than file and environment)
    #[arg(long = "set", value_name = "KEY=VALUE", global = true)]
    pub set: Vec<String>,
}

/// The environment variable that names the configuration file if `--config` is not given.
const FILE_VARIABLE: &str = "LEASEHOLD_CONFIG";

impl ConfigOptions {
    /// Whether the command line has `--config` or `--set`.
    pub(super) const fn is_given(&self) -> bool {
        !self.set.is_empty() || self.config.is_some()
    }

    /// The flags that give another command the same configuration. Passwords are hidden.
    pub(super) fn flags(&self) -> Vec<String> {
        let file = self.config.iter().map(|file| path_flag("--config", file));
        file.chain(self.set.iter().map(|setting| format!("--set={}", without_password(setting)))).collect()
    }

    /// The managers that the configuration names. It may be the configuration of any process of the cluster. `binary`
    /// is the name of the program that asks.
    ///
    /// # Errors
    /// Exit code 78 with everything that is wrong.
    pub(super) fn managers(&self, binary: &'static str) -> Result<Vec<Address>, Failure> {
        Ok(find_managers(binary, &self.sources(Vec::new()))?)
    }

    /// A dialer with the TLS settings and tokens of the configuration, which may be that of any process.
    ///
    /// # Errors
    /// Exit code 78, naming the key.
    pub(super) fn dialer(&self, binary: &'static str) -> Result<Dialer, Failure> {
        Ok(Dialer::tcp().secured(&load_security(&self.security(binary)?)?))
    }

    /// The TLS settings and tokens of the configuration.
    pub(super) fn security(&self, binary: &'static str) -> Result<SecuritySettings, Failure> {
        Ok(find_security(binary, &self.sources(Vec::new()))?)
    }

    /// Validates `--config` and `--set`, if they are given. A command that gets its addresses elsewhere calls this, so
    /// that a mistake in these options is still reported.
    ///
    /// # Errors
    /// As [`ConfigOptions::managers`].
    pub(super) fn check_given(&self, binary: &'static str) -> Result<(), Failure> {
        if self.is_given() { self.managers(binary).map(drop) } else { Ok(()) }
    }

    /// Loads and checks the whole configuration. `also` has further `KEY=VALUE` settings, made from the command's
    /// flags.
    ///
    /// # Errors
    /// Exit code 78 with everything that is wrong.
    pub fn load<T: Configuration>(&self, also: Vec<String>) -> Result<Loaded<T>, Failure> {
        Ok(load::<T>(&self.sources(also))?)
    }

    pub(super) fn sources(&self, also: Vec<String>) -> Sources {
        let of_environment = || typed::variable_os(FILE_VARIABLE).map(PathBuf::from);
        let overrides = self.set.iter().cloned().chain(also).collect();
        Sources::of_process(self.config.clone().or_else(of_environment), overrides)
    }
}

/// Moves every `--set` to the front of a command line. If `--set` appears both before and after a subcommand, clap
/// keeps only the later ones. A security setting could then be dropped silently, and leave a listener unprotected.
pub(super) fn gather_sets(mut args: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut front = Vec::from_iter(args.next());
    let mut rest = Vec::new();
    while let Some(arg) = args.next() {
        if arg == "--" {
            rest.extend(std::iter::once(arg).chain(&mut args));
        } else if arg.as_encoded_bytes().starts_with(b"--set=") {
            front.push(arg);
        } else if arg == "--set"
            && let Some(value) = args.next()
        {
            front.extend([arg, value]);
        } else {
            rest.push(arg);
        }
    }
    [front, rest].concat()
}

/// What to do with the configuration.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum ConfigCommand {
    /// Say whether it is acceptable, and everything that is wrong with it
    Check,
    /// Every value with where it came from, and every time that follows from them
    Show {
        /// For programs
        #[arg(long)]
        json: bool,
    },
    /// A sample file with every key, its default and its meaning
    Default,
}

#[derive(Serialize)]
struct Row<'a> {
    key: &'a str,
    value: &'a str,
    source: &'a str,
    derived: bool,
    note: &'a str,
}

/// Runs `config …` for a configuration of type `T`.
///
/// # Errors
/// Exit code 78 with everything that is wrong.
pub fn run<T: Configuration>(options: &ConfigOptions, command: &ConfigCommand) -> Result<Exit, Failure> {
    match command {
        ConfigCommand::Default => say(render_default::<T>().trim_end())?,
        ConfigCommand::Check => {
            let loaded = options.load::<T>(Vec::new())?;
            for warning in loaded.warnings.iter().chain(&Security::load(&loaded.security)?.warnings()) {
                say(&format!("warning: {warning}"))?;
            }
            say("the configuration is fine")?;
        }
        ConfigCommand::Show { json } => {
            let loaded = options.load::<T>(Vec::new())?;
            show_values(&loaded.render_show(), &loaded.warnings, *json)?;
        }
    }
    Ok(Exit::Fine)
}

/// Prints settings with their sources.
pub(super) fn show_values<'a>(
    shown: &[ShownValue],
    warnings: impl IntoIterator<Item = &'a String>,
    json: bool,
) -> Result<(), Failure> {
    for warning in warnings {
        // Warnings go to standard error, because standard output may be JSON.
        drop(writeln!(io::stderr(), "warning: {warning}"));
    }

    let rows = shown.iter().map(|setting| Row {
        key: &setting.key,
        value: &setting.value,
        source: &setting.source,
        derived: setting.derived,
        note: &setting.note,
    });
    show(&Vec::from_iter(rows), json, || render(shown))
}

fn render(shown: &[ShownValue]) -> String {
    let mut set = table(&["key", "value", "from"]);
    let mut derived = table(&["derived", "value", "how", "what it means"]);
    for value in shown {
        if value.derived {
            derived.add_row([&value.key, &value.value, &value.source, &value.note]);
        } else {
            set.add_row([&value.key, &value.value, &value.source]);
        }
    }
    format!("{set}\n\n{derived}")
}
