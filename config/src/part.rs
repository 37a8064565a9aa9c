//! Loads the configuration of one part of a process.
//!
//! A command such as `shard-manager up` runs several parts, for example a manager and a gateway. They all read the same
//! file, environment and flags.

use crate::key::Key;
use crate::layers::Layers;
use crate::{ConfigError, Configuration, Loaded, Sources};

/// The defaults and fixed values that a command sets for one of its parts.
#[derive(Clone, Copy)]
pub struct Part<'a> {
    /// The command's name. The source of `defaults` and `fixed` is displayed as `profile` followed by this name.
    pub command: &'static str,
    /// Keys and their values in place of the built-in ones. The sources override them.
    pub defaults: &'a [(&'static str, String)],
    /// Keys and values that the sources cannot override. A source's value for one of these keys is meant for another
    /// part.
    pub fixed: &'a [(&'static str, String)],
    /// The keys of all parts. Any other is refused.
    pub keys: &'a [&'static [&'static Key]],
}

impl Part<'_> {
    /// Loads `T`.
    ///
    /// # Errors
    /// As [`load`](crate::load).
    pub fn load<T: Configuration>(&self, sources: &Sources) -> Result<Loaded<T>, ConfigError> {
        crate::finish(Layers::of_part(T::BINARY, T::keys(), self, sources))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::flags;
    use crate::{GatewayConfig, ManagerConfig};

    #[test]
    fn u1_each_part_takes_its_own_keys_over_the_commands_defaults_and_an_unknown_key_is_refused() {
        let (defaults, fixed) = ([("lease.profile", "lan".to_owned())], [("listen.http", "0.0.0.0:80".to_owned())]);
        let keys = [ManagerConfig::keys(), GatewayConfig::keys()];
        let manager = Part { command: "up", defaults: &defaults, fixed: &[], keys: &keys };
        let gateway = Part { fixed: &fixed, ..manager };
        let sources = flags(&["listen.http=127.0.0.1:9", "route.access_log=true", "quota.a.rate=1/s"]);
        let (first, second) = (manager.load::<ManagerConfig>(&sources), gateway.load::<GatewayConfig>(&sources));
        let (first, second) = (first.unwrap(), second.unwrap());
        assert_eq!((first.config.listen.http.port(), second.config.listen.http.port()), (9, 80));
        assert!(second.config.forwarding.access_log && first.quotas.len() == 1 && second.warnings.is_empty());
        assert!(first.render_show().iter().any(|it| (&*it.value, &*it.source) == ("lan", "profile up")));
        let fast = manager.load::<ManagerConfig>(&flags(&["lease.profile=fast"])).unwrap();
        assert_eq!(fast.config.lease.times.ttl().as_ms(), 3000);
        let refused = manager.load::<ManagerConfig>(&flags(&["route.acess_log=true"])).unwrap_err();
        assert!(refused.to_string().contains("did you mean route.access_log?"), "{refused}");
    }
}
