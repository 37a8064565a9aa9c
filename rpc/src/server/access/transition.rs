//! Remembers the callers that only `security.transition` lets in, so that the operator can see when it is safe to turn
//! that setting off.

use super::stream::{Connection, Peer};
use crate::security::Denied;
use crate::wire;
use leasehold_model::poison::abort_or_recover;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// How long after its last call a disconnected caller stays listed.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);
const MAX_CALLERS: usize = 256;
/// The most connections that are tracked for one caller.
const MAX_CONNECTIONS: usize = 16;

/// A caller's IP address, the route that it called, and the credential that it lacked.
type Caller = (Option<IpAddr>, String, Denied);

#[derive(Debug, Default)]
pub(super) struct InsecureCallers(Mutex<BTreeMap<Caller, Seen>>);

#[derive(Debug)]
struct Seen {
    at: Instant,
    connections: Vec<Weak<Connection>>,
}

impl Seen {
    fn is_connected(&self) -> bool {
        self.connections.iter().any(|connection| connection.strong_count() > 0)
    }

    fn is_listed(&self) -> bool {
        self.is_connected() || self.at.elapsed() < REMEMBERED_FOR
    }
}

impl InsecureCallers {
    pub(super) fn note(&self, peer: &Peer, route: &str, lack: Denied) {
        let caller = (peer.host(), route.to_owned(), lack);
        let mut all = self.0.lock().unwrap_or_else(abort_or_recover);
        if !all.contains_key(&caller) {
            all.retain(|_, seen| seen.is_listed());
            if all.len() == MAX_CALLERS {
                return;
            }
        }

        let at = Instant::now();
        let connection = Arc::downgrade(&peer.0);
        let seen = all.entry(caller).or_insert(Seen { at, connections: Vec::new() });
        seen.at = at;
        seen.connections.retain(|known| known.strong_count() > 0 && !known.ptr_eq(&connection));
        seen.connections.truncate(MAX_CONNECTIONS - 1);
        seen.connections.push(connection);
    }

    pub(super) fn list(&self) -> Vec<wire::InsecureCaller> {
        let all = self.0.lock().unwrap_or_else(abort_or_recover);
        let mut rows = Vec::new();
        for ((host, route, lack), seen) in all.iter().filter(|(_, seen)| seen.is_listed()) {
            rows.push(wire::InsecureCaller {
                host: host.map_or_else(|| "unknown".to_owned(), |host| host.to_string()),
                route: route.clone(),
                reason: lack.reason().to_owned(),
                idle_ms: u64::try_from(seen.at.elapsed().as_millis()).unwrap_or(u64::MAX),
                connected: seen.is_connected(),
            });
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_insecure_caller_is_listed_while_it_is_connected_or_recent() {
        let (callers, watcher) = (InsecureCallers::default(), Peer::default());
        callers.note(&watcher, "watch", Denied::Tls);
        callers.note(&Peer::default(), "scrape", Denied::Tls);
        let routes = || callers.list().into_iter().map(|caller| caller.route).collect::<Vec<_>>();
        assert_eq!(routes(), ["scrape", "watch"]);
        tokio::time::advance(REMEMBERED_FOR).await;
        assert_eq!(routes(), ["watch"]);
        drop(watcher);
        assert!(routes().is_empty());
    }
}
