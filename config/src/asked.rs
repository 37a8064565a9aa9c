//! Finds the managers' addresses for a command that asks them, such as `status`.

use crate::error::ConfigError;
use crate::key::Key;
use crate::keys::{self, EXECUTOR_MANAGERS, LEADERSHIP_ADDRESS, MANAGER_GRPC, ROUTE_MANAGERS};
use crate::layers::Layers;
use crate::manager::ManagerConfig;
use crate::reader::Reader;
use crate::source::Sources;
use crate::{Configuration, kind};
use leasehold_model::Address;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The keys that name managers, in order of preference.
static NAMED_BY: &[&Key] = &[&EXECUTOR_MANAGERS, &ROUTE_MANAGERS, &LEADERSHIP_ADDRESS];
static READ: &[&Key] = &[&EXECUTOR_MANAGERS, &ROUTE_MANAGERS, &LEADERSHIP_ADDRESS, &MANAGER_GRPC];

/// The 1 to 16 managers that `sources` name, for a command of `binary`. The default is 127.0.0.1:7470.
///
/// `sources` may be the configuration of any process of the cluster, and its other keys are ignored. If it is a
/// manager's configuration and none of the keys in `NAMED_BY` is set, its `listen.grpc` is used.
///
/// # Errors
/// A source is unreadable, a key is unknown, or one of the values that are used here is invalid.
pub fn find_managers(binary: &'static str, sources: &Sources) -> Result<Vec<Address>, ConfigError> {
    let mut layers = Layers::of_any_command(binary, READ, sources);
    let others = layers.passed_over.take().unwrap_or_default();

    // `listen.grpc` is a manager's address only in a manager's configuration. The other keys that are set show which
    // kind of process this configuration is for.
    let can_be = |keys: &[&Key]| others.iter().all(|other| keys.iter().any(|key| key.path == *other));
    let is_managers = match (can_be(keys::MANAGER), can_be(keys::EXECUTOR) || can_be(keys::GATEWAY)) {
        (true, false) => true,
        (false, true) => false,
        (true, true) | (false, false) => binary == ManagerConfig::BINARY,
    };

    let mut reader = Reader::new(layers);
    let named = NAMED_BY.iter().copied().find(|key| reader.is_set(key));
    let managers = match named {
        Some(key) => reader.optional(key, kind::addresses).unwrap_or_default(),
        None if is_managers => listening(&mut reader).into_iter().collect(),
        None => reader.addresses(&EXECUTOR_MANAGERS),
    };
    let problems = reader.problems;
    if problems.is_empty() { Ok(managers) } else { Err(ConfigError { problems }) }
}

/// Where a manager is reached from its own machine.
fn listening(reader: &mut Reader) -> Option<Address> {
    let mut grpc = reader.listen(&MANAGER_GRPC);
    match grpc.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => grpc.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => grpc.set_ip(Ipv6Addr::LOCALHOST.into()),
        IpAddr::V4(_) | IpAddr::V6(_) => {}
    }
    if grpc.port() == 0 {
        reader
            .contradiction(&MANAGER_GRPC, format!("{grpc} is any free port; say with --manager where the manager is"));
    }
    Address::new(grpc.to_string()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ExecutorConfig;
    use crate::tests::{env, flags};
    use std::fs;

    #[test]
    fn managers_are_found_in_the_configuration_of_any_process() {
        let of = |binary, sources: &Sources| {
            let found = find_managers(binary, sources).unwrap();
            found.iter().map(Address::to_string).collect::<Vec<_>>().join(",")
        };
        let (manager, executor) = (ManagerConfig::BINARY, ExecutorConfig::BINARY);
        for binary in [manager, executor] {
            assert_eq!(of(binary, &Sources::default()), "127.0.0.1:7470");
            assert_eq!(
                of(binary, &flags(&["executor.managers=a:1,b:1", "listen.grpc=0.0.0.0:1", "executor.zone=z"])),
                "a:1,b:1"
            );
            assert_eq!(
                of(binary, &env(&[("LEASEHOLD__EXECUTOR__MANAGERS", "a:1"), ("LEASEHOLD__OPLOG__URL", "?")])),
                "a:1"
            );
            assert_eq!(of(binary, &flags(&["route.managers=a:1", "listen.grpc=127.0.0.1:2"])), "a:1");
            assert_eq!(of(binary, &flags(&["leadership.address=a:1", "listen.grpc=0.0.0.0:1"])), "a:1");
            assert_eq!(
                of(binary, &flags(&["listen.grpc=127.0.0.1:2", "executor.name=e"])),
                "127.0.0.1:7470",
                "an executor's"
            );
            assert_eq!(of(binary, &flags(&["listen.grpc=127.0.0.1:2", "store.url=?"])), "127.0.0.1:2", "a manager's");
            let of_both = [("LEASEHOLD__LISTEN__GRPC", "127.0.0.1:2"), ("LEASEHOLD__STORE__URL", "?")];
            assert_eq!(of(binary, &env(&of_both)), "127.0.0.1:2", "a manager's environment");
        }
        assert_eq!(of(manager, &flags(&["listen.grpc=0.0.0.0:1"])), "127.0.0.1:1");
        assert_eq!(of(manager, &flags(&["listen.grpc=[::]:1", "store.url=memory:"])), "[::1]:1");
        assert_eq!(of(executor, &flags(&["listen.grpc=127.0.0.1:2"])), "127.0.0.1:7470");
    }

    #[test]
    fn whoever_looks_for_managers_is_told_what_is_wrong_there_alone() {
        let refused = |sources: &Sources| find_managers(ManagerConfig::BINARY, sources).unwrap_err().to_string();
        assert!(refused(&flags(&["executor.managers=here"])).contains("executor.managers"));
        assert!(refused(&flags(&["executor.manager=a:1"])).contains("did you mean executor.managers?"));
        assert!(refused(&flags(&["listen.grpc=127.0.0.1:0"])).contains("--manager"));
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join("executor.toml");
        fs::write(&file, "[agents]\n[lease]\nduration = \"?\"\n[executor]\nmanagers = [\"a:1\", \"b:1\"]\n").unwrap();
        let sources = Sources { file: Some(file), ..Sources::default() };
        assert_eq!(find_managers(ManagerConfig::BINARY, &sources).unwrap().len(), 2);
    }
}
