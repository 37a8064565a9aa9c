//! Inspects a Redis server when a connection is made. A server that could break the fence is refused. So is one that
//! could lose acknowledged writes, unless the URL allows that.

use crate::oplog::Warning;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, RedisError, RedisResult};
use std::collections::HashMap;

/// The oldest major version of Redis that is accepted. Since this version, an error inside a script reaches the client
/// with its original code.
const OLDEST_VERSION: u32 = 7;

/// The version of the layout of keys. A build refuses every version but its own.
const SCHEMA: u32 = 4;

/// The parameter of a URL by which an operator accepts a server that does not sync each write.
const ALLOW_UNSYNCED: &str = "allow_unsynced=true";

/// Whether `url` accepts a server that does not sync each write.
pub(super) fn allows_unsynced(url: &str) -> bool {
    url.rsplit_once('?').is_some_and(|(_, query)| query.split('&').any(|parameter| parameter == ALLOW_UNSYNCED))
}

/// Why a server is not used.
pub(super) enum Unfit {
    /// A command failed, so nothing is known about the server.
    Failed(RedisError),
    /// An operator must change the server or the settings.
    Never(String),
    /// The server may become usable by itself.
    NotNow(String),
}

impl From<RedisError> for Unfit {
    fn from(error: RedisError) -> Self {
        Self::Failed(error)
    }
}

/// Parses the answer of `INFO` into names and values.
fn lines(info: &str) -> HashMap<&str, &str> {
    info.lines().filter_map(|line| line.split_once(':')).map(|(name, value)| (name, value.trim())).collect()
}

/// Refuses an unusable server. Otherwise returns its `run_id`, which changes when it restarts, and the warnings about
/// its settings.
pub(super) async fn inspect(
    connection: &mut MultiplexedConnection,
    allows_unsynced: bool,
) -> Result<(String, Vec<Warning>), Unfit> {
    let text: String = Cmd::new().arg("INFO").query_async(connection).await?;
    let info = lines(&text);
    check_server(&info)?;

    let warnings = read_settings(connection, &info).await?;
    if !allows_unsynced && let Some(unsynced) = warnings.iter().find(|it| is_unsynced(it)) {
        return Err(Unfit::Never(format!("{unsynced}, or accept the loss with ?{ALLOW_UNSYNCED} in the URL")));
    }
    Ok((info.get("run_id").copied().unwrap_or_default().to_owned(), warnings))
}

/// Whether `warning` says that the server answers before a write is on its disk.
const fn is_unsynced(warning: &Warning) -> bool {
    matches!(
        warning,
        Warning::RedisNoAppendOnly { .. }
            | Warning::RedisAppendOnlyOff
            | Warning::RedisFsync(_)
            | Warning::RedisNoFsyncOnRewrite
    )
}

/// Reads and checks the server's settings. Hosted servers often hide them, and then only `info` is known.
async fn read_settings(
    connection: &mut MultiplexedConnection,
    info: &HashMap<&str, &str>,
) -> Result<Vec<Warning>, Unfit> {
    let mut settings = HashMap::new();
    for name in ["appendonly", "appendfsync", "no-appendfsync-on-rewrite", "save", "maxmemory-policy"] {
        let asked: RedisResult<HashMap<String, String>> =
            Cmd::new().arg("CONFIG").arg("GET").arg(name).query_async(connection).await;
        match asked {
            Ok(found) => settings.extend(found),
            Err(error) if error.is_io_error() => return Err(error.into()),
            Err(error) => {
                let mut warnings = vec![Warning::SettingsUnreadable(error.to_string())];
                if info.get("aof_enabled") == Some(&"0") {
                    warnings.push(Warning::RedisAppendOnlyOff);
                }
                return Ok(warnings);
            }
        }
    }

    check_settings(&|name| settings.get(name).cloned().unwrap_or_default())
}

/// Refuses a server that has the wrong mode, version or role, or is still loading.
fn check_server(info: &HashMap<&str, &str>) -> Result<(), Unfit> {
    let get = |name| info.get(name).copied().unwrap_or_default();
    // Valkey calls it `server_mode`.
    let modes = [get("redis_mode"), get("server_mode")];
    if modes.contains(&"cluster") || get("cluster_enabled") == "1" {
        return Err(Unfit::Never(
            "it runs in Cluster mode, which this store does not use; name one Redis server that is not part of a Cluster".into(),
        ));
    }
    if modes.contains(&"sentinel") {
        return Err(Unfit::Never("it is a Sentinel, which keeps no data; name the Redis server itself".into()));
    }

    let version = get("redis_version");
    let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
    if major.is_none_or(|major| major < OLDEST_VERSION) {
        return Err(Unfit::Never(format!("it is Redis {version:?}; {OLDEST_VERSION} or newer is needed")));
    }

    if get("loading") == "1" {
        return Err(Unfit::NotNow("it is loading its data".into()));
    }
    if get("role") == "slave" {
        return Err(Unfit::NotNow("it is a replica, which takes no writes; name the primary".into()));
    }
    Ok(())
}

/// Checks the settings that `get` returns. It refuses a policy that could evict records, and warns about weak
/// durability.
fn check_settings(get: &dyn Fn(&str) -> String) -> Result<Vec<Warning>, Unfit> {
    let policy = get("maxmemory-policy");
    if policy.starts_with("allkeys") {
        return Err(Unfit::Never(format!(
            "maxmemory-policy is {policy}: when memory is short it would evict the records that keep a former owner from writing; \
             set maxmemory-policy noeviction"
        )));
    }

    let mut warnings = Vec::new();
    match (get("appendonly").as_str(), get("appendfsync")) {
        ("yes", fsync) if fsync == "always" => {}
        ("yes", fsync) => warnings.push(Warning::RedisFsync(fsync)),
        _ => warnings.push(Warning::RedisNoAppendOnly { save: get("save") }),
    }
    if get("appendonly") == "yes" && get("no-appendfsync-on-rewrite") == "yes" {
        warnings.push(Warning::RedisNoFsyncOnRewrite);
    }
    if policy.starts_with("volatile") {
        warnings.push(Warning::RedisEviction(policy));
    }
    Ok(warnings)
}

/// Stores the layout's version if there is none, and refuses any other version.
pub(super) async fn schema(connection: &mut MultiplexedConnection, key: &str) -> Result<(), Unfit> {
    let set = Cmd::new().arg("SET").arg(key).arg(SCHEMA).arg("NX").query_async::<()>(connection).await;
    let found: Option<String> = Cmd::new().arg("GET").arg(key).query_async(connection).await?;
    match found.map(|text| (text.parse::<u32>(), text)) {
        Some((Ok(SCHEMA), _)) => Ok(()),
        Some((Ok(newer), _)) if newer > SCHEMA => Err(Unfit::Never(format!(
            "key {key} says schema version {newer}, this build knows up to {SCHEMA}: use a newer build"
        ))),
        Some((Ok(older), _)) if older > 0 => Err(Unfit::Never(format!(
            "key {key} says schema version {older}, an older build's, and this build reads {SCHEMA}: use the older build, or name another database of the server"
        ))),
        Some((_, text)) => Err(Unfit::Never(format!("key {key} is {text:?}, which is no version of this store"))),
        // The key was not set. If the server is full or cannot write its disk, the error of `SET` says so.
        None => match set {
            Err(error) => Err(error.into()),
            Ok(()) => Err(Unfit::NotNow(format!("key {key} went away while the store was opened"))),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(result: Result<(), Unfit>) -> String {
        match result {
            Ok(()) => "fit".into(),
            Err(Unfit::Never(why)) => format!("never: {why}"),
            Err(Unfit::NotNow(why)) => format!("not now: {why}"),
            Err(Unfit::Failed(error)) => error.to_string(),
        }
    }

    #[test]
    fn a_server_that_cannot_keep_the_fence_is_refused_with_the_reason() {
        let good = "# Server\r\nredis_version:7.0.15\r\nredis_mode:standalone\r\nrole:master\r\nloading:0\r\n";
        for (from, to, part) in [
            ("", "", "fit"),
            ("standalone", "cluster", "never: it runs in Cluster mode"),
            ("standalone", "sentinel", "never: it is a Sentinel"),
            ("7.0.15", "6.2.1", "never: it is Redis \"6.2.1\"; 7 or newer"),
            ("7.0.15", "", "never: it is Redis \"\""),
            ("7.0.15", "10.0.1", "fit"),
            ("master", "slave", "not now: it is a replica"),
            ("loading:0", "loading:1", "not now: it is loading"),
        ] {
            let info = if from.is_empty() { good.to_owned() } else { good.replace(from, to) };
            assert!(told(check_server(&lines(&info))).starts_with(part), "{to}: {}", told(check_server(&lines(&info))));
        }
    }

    #[test]
    fn settings_that_weaken_an_acknowledgement_are_warned_about_and_eviction_is_refused() {
        let ask = |appendonly: &str, fsync: &str, save: &str, policy: &str| {
            let settings =
                [("appendonly", appendonly), ("appendfsync", fsync), ("save", save), ("maxmemory-policy", policy)];
            let settings = settings.map(|(name, value)| (name, value.to_owned()));
            check_settings(&|name| {
                settings.iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone()).unwrap_or_default()
            })
        };
        let warned =
            |warnings: Result<Vec<Warning>, Unfit>| warnings.unwrap_or_else(|why| panic!("{}", told(Err(why))));
        assert_eq!(warned(ask("yes", "always", "", "noeviction")), []);
        assert_eq!(warned(ask("yes", "everysec", "", "noeviction")), [Warning::RedisFsync("everysec".into())]);
        assert_eq!(warned(ask("no", "always", "", "noeviction")), [Warning::RedisNoAppendOnly { save: String::new() }]);
        let both = [Warning::RedisNoAppendOnly { save: "60 1".into() }, Warning::RedisEviction("volatile-lru".into())];
        assert_eq!(warned(ask("no", "always", "60 1", "volatile-lru")), both);
        let refused = told(ask("yes", "always", "", "allkeys-lru").map(drop));
        assert!(refused.starts_with("never") && refused.contains("set maxmemory-policy noeviction"), "{refused}");
    }

    #[test]
    fn a_valkey_sentinel_is_refused_as_a_sentinel() {
        let info = "redis_version:7.2.4\r\nserver_name:valkey\r\nserver_mode:sentinel\r\n";
        assert!(told(check_server(&lines(info))).starts_with("never: it is a Sentinel"));
    }
}
