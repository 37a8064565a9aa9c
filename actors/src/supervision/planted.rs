//! Makes a running actor panic, for tests and demos. Only builds with the feature `planted-panics` contain this module.
//!
//! Each supervised actor registers as a `Target` while it runs. A planted panic wakes the actor and makes it panic in
//! its next poll.

use super::Kind;
use futures::task::AtomicWaker;
use leasehold_model::poison::abort_or_recover;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;
use std::{env, fs, io, process, thread};
use tokio::runtime::{self, Handle};

/// The text of every planted panic.
pub const TEXT: &str = "a planted panic";

/// The variable that names the folder of [`watch_folder`].
const FOLDER_VARIABLE: &str = "PLANTED_PANICS_FOLDER";
const FOLDER_INTERVAL: Duration = Duration::from_millis(20);

const KINDS: [Kind; 7] = [
    Kind::ExecutorSession,
    Kind::Agent,
    Kind::Leader,
    Kind::Persistence,
    Kind::Election,
    Kind::LeaseHolder,
    Kind::AgentHost,
];

/// The running actors of this process, the oldest first.
static TARGETS: Mutex<BTreeMap<u64, Arc<Trigger>>> = Mutex::new(BTreeMap::new());
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
static IS_SWITCHED_OFF: AtomicBool = AtomicBool::new(false);

struct Trigger {
    number: u64,
    kind: Kind,
    runtime: runtime::Id,
    is_planted: AtomicBool,
    waker: AtomicWaker,
}

/// One running actor. Dropping this removes it from the targets.
pub(super) struct Target {
    trigger: Arc<Trigger>,
}

impl Target {
    /// `None` after [`switch_off`].
    pub(super) fn register(kind: Kind) -> Option<Self> {
        if IS_SWITCHED_OFF.load(Ordering::Relaxed) {
            return None;
        }

        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let trigger = Arc::new(Trigger {
            number,
            kind,
            runtime: Handle::current().id(),
            is_planted: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        });

        targets().insert(number, Arc::clone(&trigger));
        Some(Self { trigger })
    }

    pub(super) fn panic_if_planted(&self, waker: &Waker) {
        self.trigger.waker.register(waker);
        assert!(!self.trigger.is_planted.load(Ordering::Acquire), "{TEXT}");
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        targets().remove(&self.trigger.number);
    }
}

fn targets() -> MutexGuard<'static, BTreeMap<u64, Arc<Trigger>>> {
    TARGETS.lock().unwrap_or_else(abort_or_recover)
}

/// Actors that start from now on are not registered, as in a release. A benchmark of memory calls this, because Cargo
/// builds it with the features of the tests.
pub fn switch_off() {
    IS_SWITCHED_OFF.store(true, Ordering::Relaxed);
}

/// Makes the oldest actor of `kind` on the current runtime panic. Returns whether there is one.
///
/// Tests and simulated machines share a process, and each has a runtime of its own.
#[must_use]
pub fn plant(kind: Kind) -> bool {
    let runtime = Handle::current().id();
    plant_in_oldest(|trigger| trigger.kind == kind && trigger.runtime == runtime)
}

fn plant_in_oldest(is_wanted: impl Fn(&Trigger) -> bool) -> bool {
    let targets = targets();
    for trigger in targets.values() {
        if is_wanted(trigger) && !trigger.is_planted.swap(true, Ordering::AcqRel) {
            trigger.waker.wake();
            return true;
        }
    }
    false
}

/// Lets another process plant panics in this one, if `PLANTED_PANICS_FOLDER` is set.
///
/// A file `PID.KIND` in that folder, such as `4711.leader`, asks for one panic. It is removed once such an actor runs.
pub fn watch_folder() {
    let Some(folder) = env::var_os(FOLDER_VARIABLE).map(PathBuf::from) else { return };

    thread::spawn(move || {
        loop {
            for kind in KINDS {
                plant_if_asked(&folder, kind).expect("the folder of planted panics is writable");
            }
            thread::sleep(FOLDER_INTERVAL);
        }
    });
}

fn plant_if_asked(folder: &Path, kind: Kind) -> io::Result<()> {
    let request = folder.join(format!("{}.{}", process::id(), kind.as_str()));
    let is_running = || targets().values().any(|trigger| trigger.kind == kind);
    if !request.exists() || !is_running() {
        return Ok(());
    }

    // The file goes first, because the panic may end the process.
    fs::remove_file(&request)?;
    if !plant_in_oldest(|trigger| trigger.kind == kind) {
        // The actor has stopped meanwhile, so write the request again for the next one.
        fs::write(&request, "")?;
    }
    Ok(())
}
