//! Translates the URL that an application has for its own database library into libpq's form, which our stores read.
//!
//! Libraries have their own schemes, their own parameters, and their own ways to ask for TLS. Known ones are translated or
//! left out. An unknown parameter stays, so that the store refuses it, because it may be a misspelt request for TLS.

use crate::cli::{Exit, Failure};
use leasehold_config::typed;

/// What to do about a URL that suits only the application.
pub(crate) const ADVICE: &str =
    "if the application needs DATABASE_URL as it is, LEASEHOLD_STORE can give `up` a URL of its own";

/// The schemes that mean PostgreSQL. Each may be followed by `+DRIVER`.
const SCHEMES: [&str; 9] =
    ["postgres", "postgresql", "postgis", "pgsql", "psql", "pdo-pgsql", "timescale", "asyncpg", "ecto"];

/// The URL parameters that are left out, because they concern only the application's own pool, statements and tables.
/// They are listed in lower case and without `_`.
const OF_APPLICATION: &str = "schema currentschema searchpath schemasearchpath timezone charset encoding serverversion \
    pgbouncer supa uselibpqcompat pool poolsize pooltimeout connectionlimit minsize maxsize maxoverflow checkouttimeout \
    poolmaxconns poolminconns poolmaxconnlifetime poolmaxconnidletime maxconnectionlifetime maxidleconnectionlifetime \
    connmaxage connhealthchecks atomicrequests reconnect idletimeout sockettimeout commandtimeout querytimeout \
    statementtimeout locktimeout idleintransactionsessiontimeout statementcachesize statementcachecapacity \
    preparedstatementcachesize preparedstatements preparethreshold prepare binaryparameters defaultqueryexecmode \
    asyncfallback fallbackapplicationname";

/// The values of `sslmode`, the weakest first.
const MODES: [&str; 5] = ["disable", "prefer", "require", "verify-ca", "verify-full"];

/// Returns `url` as our stores read it, or `None` if it is not a URL of PostgreSQL (U1).
pub(crate) fn translate(url: &str) -> Option<String> {
    let (scheme, rest) = typed::trimmed(url).split_once("://")?;
    let dialect = scheme.strip_prefix("jdbc:").unwrap_or(scheme).split('+').next().filter(|it| SCHEMES.contains(it))?;
    let scheme = if dialect == "postgres" { dialect } else { "postgresql" };

    let (base, query) = rest.split_once('?').unwrap_or((rest, ""));
    let query = parameters(query).join("&");
    Some(format!("{scheme}://{base}{}{query}", if query.is_empty() { "" } else { "?" }))
}

/// Translates a URL of PostgreSQL, and leaves any other as it is. This is for options that take SQLite too.
pub(crate) fn translate_any(url: String) -> Result<String, Failure> {
    refuse_quotes(&url, Exit::BadConfiguration)?;
    Ok(translate(&url).unwrap_or(url))
}

/// Refuses a URL that has quotes around it, because no later error would point to them.
pub(crate) fn refuse_quotes(url: &str, exit: Exit) -> Result<(), Failure> {
    match typed::quotes_advice(url) {
        Some(advice) => Err(Failure::new(exit, format!("--store (or LEASEHOLD_STORE, or DATABASE_URL): {advice}"))),
        None => Ok(()),
    }
}

/// The database of an operator's command: `--store`, or else `DATABASE_URL` if the command has a `--name`.
///
/// Without a name, `DATABASE_URL` is ignored, because it may belong to any program.
pub(crate) fn of_command(store: Option<String>, has_name: bool) -> Result<Option<String>, Failure> {
    let url = match store {
        Some(url) if !url.is_empty() => Some(url),
        _ if has_name => typed::variable("DATABASE_URL"),
        _ => None,
    };
    url.map(translate_any).transpose()
}

/// As [`of_command`], for a command that cannot do without a database.
pub(crate) fn required(store: Option<String>, has_name: bool) -> Result<String, Failure> {
    of_command(store, has_name)?
        .ok_or_else(|| Failure::new(Exit::Usage, "give --store, or --name with DATABASE_URL set"))
}

/// Translates the parameters in `query`. If several of them ask for a mode of TLS, the strictest mode counts.
fn parameters(query: &str) -> Vec<String> {
    let strength = |mode: &str| MODES.iter().position(|it| *it == mode);
    let sslmode = query.rsplit('&').find_map(|pair| pair.strip_prefix("sslmode="));

    let mut kept = Vec::new();
    // The values of `sslmode` that other libraries' parameters stand for.
    let mut wishes = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        match pair.split_once('=').unwrap_or((pair, "")) {
            ("ssl" | "sslmode", "no-verify") => wishes.push("require"),
            // With `ssl=true`, most libraries verify the server, unless `sslmode` says otherwise.
            ("ssl", "true" | "True" | "1") => wishes.push(if sslmode.is_some() { "require" } else { "verify-full" }),
            ("ssl", "false" | "False" | "0") => wishes.push("disable"),
            ("ssl", mode) if MODES.contains(&mode) => wishes.push(mode),
            ("sslaccept", "strict") => wishes.push("verify-full"),
            ("sslaccept", "accept_invalid_certs") => {}
            (key, _) if is_of_application(key) => {}
            _ => kept.push(pair.to_owned()),
        }
    }

    // A misspelt `sslmode` is not replaced, so that the store refuses it.
    let strictest = wishes.iter().copied().chain(sslmode).max_by_key(|mode| strength(mode));
    let is_misspelt = sslmode.is_some_and(|mode| mode != "no-verify" && strength(mode).is_none());
    if !wishes.is_empty()
        && !is_misspelt
        && let Some(mode) = strictest
    {
        kept.retain(|pair| !pair.starts_with("sslmode="));
        kept.push(format!("sslmode={mode}"));
    }
    kept
}

fn is_of_application(key: &str) -> bool {
    let key = key.replace('_', "").to_ascii_lowercase();
    OF_APPLICATION.split(' ').any(|known| known == key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u1_a_wish_for_tls_is_translated_or_left_to_be_refused() {
        for (given, expected) in [
            ("sslmode=no-verify", "sslmode=require"),
            ("ssl=true", "sslmode=verify-full"),
            ("ssl=true&sslmode=prefer", "sslmode=require"),
            ("ssl=require&pool=5", "sslmode=require"),
            ("ssl=false&sslmode=verify-ca", "sslmode=verify-ca"),
            ("sslaccept=strict&sslmode=require", "sslmode=verify-full"),
            ("sslmode=require&sslaccept=accept_invalid_certs", "sslmode=require"),
            ("ssl=require&sslnegotiation=direct", "sslnegotiation=direct&sslmode=require"),
            ("sslmode=verify_full&ssl=true", "sslmode=verify_full"),
        ] {
            assert_eq!(parameters(given).join("&"), expected, "{given}");
        }
        for same in ["sslnegotiation=direct", "ssl=yes", "ssl", "sslmod=require", "tls=1", "sslmode=require&port=1"] {
            assert_eq!(parameters(same).join("&"), same);
        }
    }

    #[test]
    fn u1_the_applications_driver_and_its_parameters_are_left_out() {
        for scheme in ["postgresql", "postgresql+asyncpg", "postgis", "jdbc:postgresql"] {
            let url = format!(" {scheme}://a:p+w@db/x?schema=public&serverVersion=16&pool_timeout=1\n");
            assert_eq!(translate(&url).as_deref(), Some("postgresql://a:p+w@db/x"));
        }
        assert_eq!(["mysql://a@db/x", "sqlite:x.db", ""].map(translate), [None, None, None]);
    }
}
