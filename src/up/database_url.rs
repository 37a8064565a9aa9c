//! Translates the URL that an application has for its own database library into libpq's, which our stores read.
//!
//! A parameter that is not known here stays, so that the store refuses it. It may be a misspelt wish for TLS.

use crate::cli::{Exit, Failure};
use leasehold_config::typed;

/// What to do about a URL that suits only the application.
pub(crate) const ADVICE: &str =
    "if the application needs DATABASE_URL as it is, LEASEHOLD_STORE can give `up` a URL of its own";

/// Each may be followed by `+DRIVER`.
const SCHEMES: [&str; 9] =
    ["postgres", "postgresql", "postgis", "pgsql", "psql", "pdo-pgsql", "timescale", "asyncpg", "ecto"];

/// They set up the application's pool, statements and tables. Compared in lower case, and without `_`.
const OF_APPLICATION: &str = "schema currentschema searchpath schemasearchpath timezone charset encoding serverversion \
    pgbouncer supa uselibpqcompat pool poolsize pooltimeout connectionlimit minsize maxsize maxoverflow checkouttimeout \
    poolmaxconns poolminconns poolmaxconnlifetime poolmaxconnidletime maxconnectionlifetime maxidleconnectionlifetime \
    connmaxage connhealthchecks atomicrequests reconnect idletimeout sockettimeout commandtimeout querytimeout \
    statementtimeout locktimeout idleintransactionsessiontimeout statementcachesize statementcachecapacity \
    preparedstatementcachesize preparedstatements preparethreshold prepare binaryparameters defaultqueryexecmode \
    asyncfallback fallbackapplicationname";

/// The values of `sslmode`, the weakest first.
const MODES: [&str; 5] = ["disable", "prefer", "require", "verify-ca", "verify-full"];

/// U1: `url` as our stores read it. `None` if it is not PostgreSQL's.
pub(crate) fn translate(url: &str) -> Option<String> {
    let (scheme, rest) = url.trim_start_matches('\u{feff}').trim().split_once("://")?;
    let dialect = scheme.strip_prefix("jdbc:").unwrap_or(scheme).split('+').next().filter(|it| SCHEMES.contains(it))?;
    let scheme = if dialect == "postgres" { dialect } else { "postgresql" };
    let (base, query) = rest.split_once('?').unwrap_or((rest, ""));
    let query = parameters(query).join("&");
    Some(format!("{scheme}://{base}{}{query}", if query.is_empty() { "" } else { "?" }))
}

/// The same for a place that takes SQLite too.
pub(crate) fn translate_any(url: String) -> Result<String, Failure> {
    refuse_quotes(&url, Exit::BadConfiguration)?;
    Ok(translate(&url).unwrap_or(url))
}

/// Names the quotes around a URL, which no other error shows.
pub(crate) fn refuse_quotes(url: &str, exit: Exit) -> Result<(), Failure> {
    let refusal = |advice| Failure::new(exit, format!("--store (or LEASEHOLD_STORE, or DATABASE_URL): {advice}"));
    typed::quotes_advice(url).map(refusal).map_or(Ok(()), Err)
}

/// The database of an operator's command. Without a name, `DATABASE_URL` may be that of any program.
pub(crate) fn of_command(store: Option<String>, has_name: bool) -> Result<Option<String>, Failure> {
    let beside_name = || typed::variable("DATABASE_URL").filter(|_| has_name);
    store.filter(|url| !url.is_empty()).or_else(beside_name).map(translate_any).transpose()
}

/// The same for a command that needs one.
pub(crate) fn required(store: Option<String>, has_name: bool) -> Result<String, Failure> {
    of_command(store, has_name)?
        .ok_or_else(|| Failure::new(Exit::Usage, "give --store, or --name with DATABASE_URL set"))
}

/// Of several wishes for TLS, the strictest counts.
fn parameters(query: &str) -> Vec<String> {
    let strength = |mode: &str| MODES.iter().position(|it| *it == mode);
    let given = query.rsplit('&').find_map(|pair| pair.strip_prefix("sslmode="));
    let (mut kept, mut wishes) = (Vec::new(), Vec::new());
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        match pair.split_once('=').unwrap_or((pair, "")) {
            ("ssl" | "sslmode", "no-verify") => wishes.push("require"),
            // Most libraries verify the server then, unless a mode says how.
            ("ssl", "true" | "True" | "1") => wishes.push(if given.is_some() { "require" } else { "verify-full" }),
            ("ssl", "false" | "False" | "0") => wishes.push("disable"),
            ("ssl", mode) if MODES.contains(&mode) => wishes.push(mode),
            ("sslaccept", "strict") => wishes.push("verify-full"),
            ("sslaccept", "accept_invalid_certs") => {}
            (key, _) if is_of_application(key) => {}
            _ => kept.push(pair.to_owned()),
        }
    }
    let mode = wishes.iter().copied().chain(given).max_by_key(|mode| strength(mode));
    let is_misspelt = given.is_some_and(|mode| mode != "no-verify" && strength(mode).is_none());
    if let Some(mode) = mode.filter(|_| !wishes.is_empty() && !is_misspelt) {
        kept.retain(|pair| !pair.starts_with("sslmode="));
        kept.push(format!("sslmode={mode}"));
    }
    // It saves one round trip. The usual negotiation is as safe, if the mode insists on TLS.
    if mode.and_then(strength) >= strength("require") {
        kept.retain(|pair| pair != "sslnegotiation=direct");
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
            ("sslmode=require&sslnegotiation=direct", "sslmode=require"),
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
