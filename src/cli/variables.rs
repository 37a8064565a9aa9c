//! Reads the environment variables that stand for flags, such as `LEASEHOLD_LOG`, more leniently than clap does. If a
//! value is refused, the error names its variable.

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command};
use leasehold_config::typed;

/// Makes `command` read each variable as [`typed::variable_os`] does, and accept a flag's fixed values in any case.
pub(super) fn lenient(command: Command) -> Command {
    let in_any_case = |arg: Arg| if arg.get_action().takes_values() { arg.ignore_case(true) } else { arg };
    command.mut_args(|arg| in_any_case(trimmed(arg))).mut_subcommands(lenient)
}

/// Gives `arg` the trimmed value of its variable.
///
/// Clap reads the environment itself, so a trimmed value can reach it only as a default. The help hides that default,
/// because it may be a secret.
fn trimmed(arg: Arg) -> Arg {
    let Some(name) = arg.get_env() else { return arg };
    let shows_default = arg.get_action().takes_values();
    match typed::variable_os(name) {
        same if same == std::env::var_os(name) => arg,
        None => arg.env(None),
        Some(value) => arg.env(None).default_value(&*value.leak()).hide_default_value(shows_default),
    }
}

/// Adds two tips to clap's refusal of a value: which variable it came from, and whether quotes are to blame.
pub(super) fn explain(mut error: clap::Error, command: &Command) -> clap::Error {
    let context = |kind| error.get(kind).map(ToString::to_string).filter(|text| !text.is_empty());
    let Some(usage) = context(ContextKind::InvalidArg) else { return error };
    let Some(value) = context(ContextKind::InvalidValue) else { return error };

    let variable =
        usage.trim_start_matches('-').split(' ').next().and_then(|flag| variable_with(command, flag, &value));
    let origin = variable.map(|name| format!("the value is from the variable {name}").into());
    let tips = Vec::from_iter(origin.into_iter().chain(typed::quotes_advice(&value).map(Into::into)));
    if !tips.is_empty() {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

/// The name of the variable of `flag`, if it is set to `value` or to a list that contains it.
fn variable_with<'a>(command: &'a Command, flag: &str, value: &str) -> Option<&'a str> {
    let has_it = |name: &&str| {
        typed::variable(name).is_some_and(|text| text == value || text.split(',').any(|item| item == value))
    };
    let own = command.get_arguments().find(|arg| arg.get_long() == Some(flag)).and_then(|arg| arg.get_env()?.to_str());
    own.filter(has_it).or_else(|| command.get_subcommands().find_map(|it| variable_with(it, flag, value)))
}
