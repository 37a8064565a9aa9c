//! The tasks that belong to one assignment, and a way to wait for a group of work.
//!
//! A task started by `Lease::spawn` must have ended before the shard's state is flushed. So each task holds a share of
//! one [`Token`], and the flush waits until the last share is dropped. Delegations and other work that a release or a
//! stop waits for use [`Tasks`] in the same way.

use crate::{Lease, lock, scope};
use futures::FutureExt;
use leasehold_actors::extension::LeaseExt;
use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::SetOnce;
use tracing::Instrument;

/// A group of running work. Each piece of work holds a *share*: a clone of the token's `Arc`. Once the last share is
/// dropped, the group has ended and no new work can start.
pub(crate) struct Tasks {
    token: Weak<Token>,
    /// The group's own share, which keeps it open while no work runs. [`Self::join`] drops it.
    own: Mutex<Option<Arc<Token>>>,
    ended: Arc<SetOnce<()>>,
}

/// Sets `Tasks::ended` when its last share is dropped.
pub(crate) struct Token(Arc<SetOnce<()>>);

impl Drop for Token {
    fn drop(&mut self) {
        self.0.set(()).ok();
    }
}

impl Tasks {
    pub(crate) fn new() -> Self {
        let ended = Arc::new(SetOnce::new());
        let token = Arc::new(Token(Arc::clone(&ended)));
        Self { token: Arc::downgrade(&token), own: Mutex::new(Some(token)), ended }
    }

    /// A share of the token, unless [`Self::join`] has ended.
    pub(crate) fn token(&self) -> Option<Arc<Token>> {
        self.token.upgrade()
    }

    /// Waits until no task runs. None starts afterwards.
    pub(crate) async fn join(&self) {
        *lock(&self.own) = None;
        self.ended.wait().await;
    }
}

/// Starts a task that ends before the shard is flushed (E10). See [`Lease::spawn`].
pub(crate) fn spawn(lease: &Lease, task: impl Future<Output = ()> + Send + 'static) {
    let executor = &lease.0.member.identity.name;
    let span = tracing::warn_span!(parent: None, "task", %executor, shard = lease.shard(), epoch = lease.epoch());
    let Some(token) = lease.0.tasks.token() else {
        if !lease.0.over.initialized() {
            tracing::warn!(parent: &span, "a task was spawned after on_revoked began, and does not run");
        }
        return;
    };

    let owner = lease.clone();
    let supervised = async move {
        // This also catches a panic in the destructor of an aborted task.
        if let Err(panic) = AssertUnwindSafe(run(&owner, task)).catch_unwind().await {
            let error = panic_message(&*panic);
            tracing::error!(error, "a task panicked; the shard is given back");
            owner.give_back(format_args!("a task panicked: {error}"));
        }
        drop(token);
    };
    lease.0.runtime.spawn(scope::CURRENT.scope(None, supervised).instrument(span));
}

/// Runs `task` until it ends, the lease is over, or half the grace has passed.
async fn run(lease: &Lease, task: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        () = lease.half_the_grace() => tracing::warn!("a task outlasted half the grace and is aborted; let it wait for Lease::ending"),
        _ = lease.guard(task) => {}
    }
}

/// The text of a caught panic.
fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}
