//! Supervision: a panic in an actor reaches the actor's parent, which applies the restart policy of the actor's kind.
//!
//! [`Kind::policy`] is the table of policies. [`run`] runs one actor and returns its [`Failure`]. A failed actor never runs
//! again, not even its `stopped`, because its state may be half updated. Its parent builds a fresh one from the source of truth.
//!
//! actix's own `Supervisor` does not serve here: it catches no panic, and it keeps the old state.

mod catching;
#[cfg(feature = "planted-panics")]
pub mod planted;
mod restarts;

pub use catching::{Failure, catch, spares};
pub use restarts::{FailedLeaderships, RestartCounter, Streak};

use actix::dev::ContextFut;
use actix::{Actor, ActorContext, Addr, AsyncContext, Context};
use futures::FutureExt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use tokio::task::JoinHandle;

/// A kind of actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Pushes sets to one executor. Its parent is the `Leader`.
    ExecutorSession,
    /// Runs one agent. Its parent is the `AgentHost`.
    Agent,
    /// Decides who owns which shard. Its parent is the leadership.
    Leader,
    /// Writes the leader's decisions to the store. Its parent is the leadership.
    Persistence,
    /// Campaigns to become the leader. Its parent is the process.
    Election,
    /// Renews an executor's lease. Its parent is the process.
    LeaseHolder,
    /// Starts and stops an executor's agents. Its parent is the process.
    AgentHost,
}

/// What follows when an actor fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// The parent replaces this actor alone, after the pause that its [`Streak`] asks for.
    ReplaceActor,
    /// A new leadership loads the store, unless there were too many [`FailedLeaderships`].
    ReplaceLeadership,
    /// There is no restart. The gate or the fence that the actor guards closes, and Leasehold's binaries abort.
    EndProcess,
}

impl Kind {
    /// The table of restart policies.
    #[must_use]
    pub const fn policy(self) -> Policy {
        match self {
            Self::ExecutorSession | Self::Agent => Policy::ReplaceActor,
            Self::Leader | Self::Persistence => Policy::ReplaceLeadership,
            Self::Election | Self::LeaseHolder | Self::AgentHost => Policy::EndProcess,
        }
    }

    /// As metrics and logs spell it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ExecutorSession => "executor_session",
            Self::Agent => "agent",
            Self::Leader => "leader",
            Self::Persistence => "persistence",
            Self::Election => "election",
            Self::LeaseHolder => "lease_holder",
            Self::AgentHost => "agent_host",
        }
    }
}

/// A context whose mailbox has `capacity` from the first message on. Setting it in `started` would be too late for
/// messages that are sent before then.
#[must_use]
pub fn context_with_capacity<A: Actor<Context = Context<A>>>(capacity: usize) -> Context<A> {
    let mut context = Context::new();
    context.set_mailbox_capacity(capacity);
    context
}

/// Builds an actor and runs it in `context` until it stops. Dropping the future stops the actor.
///
/// The actor and the messages in its mailbox have been dropped when the future ends.
///
/// # Errors
/// The actor panicked: while it was built, in `started`, in a handler, or in a future of its context.
pub fn run<A: Actor<Context = Context<A>>>(
    kind: Kind,
    context: Context<A>,
    build: impl FnOnce() -> A,
) -> impl Future<Output = Result<(), Failure>> {
    // An `async` block keeps room for all that it captures until it ends. The box spares it a second copy of the
    // context and of the builder.
    let start = Box::new(|| context.into_future(build()));

    async move {
        let mut running = catch(kind, start)?;
        let outcome = poll_until_stopped(kind, &mut running).await;

        // Without this, actix would poll a failed actor once more as it is dropped.
        running.ctx().terminate();
        let dropped = catch(kind, || drop(running));
        outcome.and(dropped)
    }
}

fn poll_until_stopped<A: Actor<Context = Context<A>>>(
    kind: Kind,
    running: &mut ContextFut<A, Context<A>>,
) -> impl Future<Output = Result<(), Failure>> {
    #[cfg(feature = "planted-panics")]
    let target = planted::Target::register(kind);

    poll_fn(move |task| {
        let polled = catch(kind, || {
            #[cfg(feature = "planted-panics")]
            if let Some(target) = &target {
                target.panic_if_planted(task.waker());
            }

            Pin::new(&mut *running).poll(task)
        });
        match polled {
            Ok(progress) => progress.map(Ok),
            Err(failure) => Poll::Ready(Err(failure)),
        }
    })
}

/// [Runs](run) an actor in a task of its own, on the current `LocalSet`, and then gives its outcome to `on_end`.
/// Aborting the task stops the actor, and `on_end` is not called then.
pub fn spawn<A: Actor<Context = Context<A>>>(
    kind: Kind,
    context: Context<A>,
    build: impl FnOnce() -> A + 'static,
    on_end: impl FnOnce(Result<(), Failure>) + 'static,
) -> JoinHandle<()> {
    // A process has many of these tasks. An `async` block would hold the future twice, and without the box, tokio
    // would round its size up to a multiple of 128 bytes.
    actix::spawn(Box::pin(run(kind, context, build).map(on_end)))
}

/// Starts an actor whose parent is the process, on the current `LocalSet`. It is never restarted.
///
/// A binary aborts when the actor panics. In a library, dropping the actor closes what it guards.
pub fn spawn_vital<A: Actor<Context = Context<A>>>(kind: Kind, context: Context<A>, actor: A) -> Addr<A> {
    debug_assert_eq!(kind.policy(), Policy::EndProcess);

    let address = context.address();
    let on_end = |outcome: Result<(), Failure>| {
        if let Err(failure) = outcome {
            failure.log_without_restart();
        }
    };
    spawn(kind, context, || actor, on_end);
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Large {
        _state: [u8; 4096],
    }

    impl Actor for Large {
        type Context = Context<Self>;
    }

    #[test]
    fn the_future_of_an_actor_holds_its_state_only_once() {
        let actor = Large { _state: [0; 4096] };
        let running = run(Kind::Agent, Context::new(), || actor);
        let size = size_of_val(&running);
        assert!(size < 2 * size_of::<Large>(), "{size} bytes");
    }
}
