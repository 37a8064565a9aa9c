//! Looks up host names, and remembers their addresses, so that slow or failing DNS does not cut a
//! process off from its peers.
//!
//! Each new connection begins a look-up, and uses its answer if that comes quickly. Otherwise it uses the last
//! addresses. Look-ups run on threads of their own, so an answer that comes too late for one connection is still
//! remembered for the next.
//!
//! A *kept* name, such as a manager's, is also looked up in the background at intervals. See [`KeptNames`].

mod name;
#[cfg(test)]
mod tests;

pub(crate) use name::Name;

use leasehold_model::poison::abort_or_recover;
use name::{Answer, SLOW};
use std::collections::{BTreeMap, VecDeque};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::Duration;
use std::{io, thread};
use tokio::time::Instant;

/// The most names that are remembered. The least recently used one makes room.
const MAX_NAMES: usize = 16_384;
/// The most look-ups that run at once. Further ones wait.
const MAX_RUNNING: usize = 32;
/// The least time between two warnings.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Shared by all dialers, because the parts of a process call the same peers.
static SYSTEM: LazyLock<Resolver> =
    LazyLock::new(|| Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.collect()), Refresh::DEFAULT));

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// How often a kept name is looked up again.
#[derive(Clone, Copy)]
struct Refresh {
    after_answer: Duration,
    after_failure: Duration,
}

impl Refresh {
    const DEFAULT: Self = Self { after_answer: Duration::from_secs(30), after_failure: Duration::from_secs(5) };
}

/// The remembered names, and the threads that look them up. Clones share both.
#[derive(Clone)]
pub(crate) struct Resolver(Arc<Shared>);

struct Shared {
    look_up: Box<LookUp>,
    refresh: Refresh,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The names by host, each with the time of its last use.
    names: BTreeMap<String, (Arc<Name>, Instant)>,
    /// Look-ups that wait for a thread, each with the time when it was asked for. Only a few per name can be here.
    queue: VecDeque<(Arc<Name>, Instant)>,
    /// How many threads run look-ups.
    threads: usize,
    /// Whether the thread that refreshes the kept names runs.
    is_refreshing: bool,
    /// When the last warning was logged.
    warned: Option<Instant>,
}

/// Names that are looked up before they are needed, and refreshed until this is dropped.
#[derive(Debug, Default)]
#[must_use = "the names are refreshed only while this lives"]
pub struct KeptNames(Vec<Arc<Name>>);

impl Drop for KeptNames {
    fn drop(&mut self) {
        for name in &self.0 {
            name.keepers.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Resolver {
    /// The resolver that asks the operating system.
    pub(super) fn system() -> Self {
        SYSTEM.clone()
    }

    fn new(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static, refresh: Refresh) -> Self {
        Self(Arc::new(Shared { look_up: Box::new(look_up), refresh, state: Mutex::default() }))
    }

    /// Begins a look-up, and returns once `host` has addresses to try.
    pub(super) async fn resolve(&self, host: &str) -> io::Result<Arc<Name>> {
        let name = self.state().name(host)?;
        self.begin(&name);
        name.resolved().await?;
        Ok(name)
    }

    /// Why `host` has no addresses, if it has none.
    pub(super) fn unresolved(&self, host: &str) -> Option<String> {
        let state = self.state();
        let (name, _) = state.names.get(host)?;
        name.unresolved()
    }

    pub(super) fn keep<'a>(&self, hosts: impl Iterator<Item = &'a str>) -> KeptNames {
        let mut kept = KeptNames::default();
        for host in hosts {
            // If no more names fit, this one is skipped. The first connection to it reports the error.
            let Ok(name) = self.state().name(host) else { continue };
            name.keepers.fetch_add(1, Ordering::Relaxed);
            self.begin_if_due(&name);
            kept.0.push(name);
        }

        let mut state = self.state();
        if !kept.0.is_empty() && !state.is_refreshing {
            match self.spawn("leasehold-names", Self::refresh_kept) {
                Ok(()) => state.is_refreshing = true,
                Err(error) => tracing::warn!(%error, "DNS names cannot be refreshed"),
            }
        }
        kept
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(abort_or_recover)
    }

    fn spawn(&self, thread: &str, run: fn(&Self)) -> io::Result<()> {
        let resolver = self.clone();
        thread::Builder::new().name(thread.to_owned()).spawn(move || run(&resolver)).map(drop)
    }

    /// Looks up each kept name whenever it is due, until no name is kept.
    fn refresh_kept(&self) {
        loop {
            thread::sleep(self.0.refresh.after_failure);
            let mut state = self.state();
            let names = state.names.values().map(|(name, _)| name);
            let kept: Vec<Arc<Name>> = names.filter(|name| name.is_kept()).cloned().collect();
            if kept.is_empty() {
                state.is_refreshing = false;
                return;
            }
            drop(state);

            for name in &kept {
                self.begin_if_due(name);
            }
        }
    }

    fn begin_if_due(&self, name: &Arc<Name>) {
        if !name.was_answered_within(self.0.refresh.after_answer) {
            self.begin(name);
        }
    }

    /// Queues a look-up of `name`, unless enough are under way, and starts a thread for it if there is room.
    fn begin(&self, name: &Arc<Name>) {
        if let Some(waited) = name.waited().filter(|waited| *waited >= SLOW) {
            self.warn_of_slowness(name, waited);
        }

        let Some(asked) = name.ask() else { return };
        let mut state = self.state();
        // While DNS hangs the queue grows. Kept names, and names without any address, must not wait behind the others.
        if name.is_kept() || name.addresses().is_empty() {
            state.queue.push_front((Arc::clone(name), asked));
        } else {
            state.queue.push_back((Arc::clone(name), asked));
        }

        if state.threads == MAX_RUNNING {
            return;
        }
        match self.spawn("leasehold-dns", Self::work) {
            Ok(()) => state.threads += 1,
            // One of the running threads will take the look-up.
            Err(_) if state.threads > 0 => {}
            Err(error) => {
                for (name, asked) in state.queue.drain(..) {
                    name.answer(asked, Err(format!("cannot start a thread: {error}")));
                }
            }
        }
    }

    /// Runs look-ups until none waits.
    fn work(&self) {
        loop {
            let mut state = self.state();
            let Some((name, asked)) = state.queue.pop_front() else {
                state.threads -= 1;
                return;
            };
            drop(state);

            let answer: Answer = match (self.0.look_up)(&name.host) {
                Ok(addresses) if addresses.is_empty() => Err("it has no address".to_owned()),
                answer => answer.map_err(|error| error.to_string()),
            };

            match &answer {
                // The first failure of a name without addresses needs no warning, because its
                // caller gets it as an error.
                Err(_) if name.addresses().is_empty() && !name.has_failed() => {}
                Err(error) if self.may_warn() => {
                    let remembered = name.addresses().len();
                    tracing::warn!(
                        host = name.host,
                        error,
                        remembered,
                        "a DNS look-up failed; remembered addresses stay in use"
                    );
                }
                Ok(_) if asked.elapsed() >= SLOW => self.warn_of_slowness(&name, asked.elapsed()),
                Ok(_) | Err(_) => {}
            }
            name.answer(asked, answer);
        }
    }

    fn warn_of_slowness(&self, name: &Name, waited: Duration) {
        if self.may_warn() {
            let remembered = name.addresses().len();
            tracing::warn!(
                host = name.host,
                ?waited,
                remembered,
                "a DNS look-up is slow; remembered addresses stay in use"
            );
        }
    }

    fn may_warn(&self) -> bool {
        let mut state = self.state();
        let is_due = state.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY);
        if is_due {
            state.warned = Some(Instant::now());
        }
        is_due
    }
}

impl State {
    /// The record of `host`. If it is new and there is no room, the least recently used idle name is forgotten.
    fn name(&mut self, host: &str) -> io::Result<Arc<Name>> {
        if let Some((name, used)) = self.names.get_mut(host) {
            *used = Instant::now();
            return Ok(Arc::clone(name));
        }

        if self.names.len() >= MAX_NAMES {
            // A name must stay while it is kept, dialled or looked up. In each of these cases, something else holds a
            // reference to it.
            let unused = self.names.iter().filter(|(_, (name, _))| Arc::strong_count(name) == 1);
            let full = || io::Error::other(format!("no DNS look-up of {host}: {MAX_NAMES} other names are in use"));
            let (oldest, _) = unused.min_by_key(|(_, (_, used))| *used).ok_or_else(full)?;
            let oldest = oldest.clone();
            self.names.remove(&oldest);
        }

        let name = Arc::new(Name::new(host));
        self.names.insert(host.to_owned(), (Arc::clone(&name), Instant::now()));
        Ok(name)
    }
}
