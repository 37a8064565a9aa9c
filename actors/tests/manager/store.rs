use crate::world::{LEASE, Scripted, World, local, refused, settings};
use futures::FutureExt;
use leasehold_actors::manager::LeadershipEnd;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::status::Detail;
use leasehold_persistence::cluster::memory::{Fault, Op};
use std::io::{Read, Seek};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

#[tokio::test(start_paused = true)]
async fn no_work_is_done_for_callers_that_left_while_their_requests_were_queued() {
    local(async {
        let (w, member, newcomer) = (World::new(8).await, Scripted::new(1), Scripted::new(2));
        w.join(&[&member]).await;
        let (revision, seq) = (w.stored().revision, member.renew(&w.manager).await.unwrap().seq);
        assert!(newcomer.register(&w.manager).now_or_never().is_none());
        assert!(member.renew(&w.manager).now_or_never().is_none());
        sleep(Duration::from_secs(1)).await;
        assert_eq!((w.stored().revision, member.renew(&w.manager).await.unwrap().seq), (revision, seq.next()));
    })
    .await;
}

/// Group commit: while one write is in flight, commands collect; the next write carries all of them.
#[tokio::test(start_paused = true)]
async fn commands_that_wait_for_a_write_are_committed_together() {
    local(async {
        let w = World::new(64).await;
        sleep(Duration::from_millis(1)).await;
        let before = w.store.counters().read().commits;
        w.store.inject_when(|call| match call.op {
            Op::Commit => vec![Fault::DelayBefore(Duration::from_millis(100))],
            _ => Vec::new(),
        });
        let all: Vec<_> = (1..=50).map(Scripted::new).collect();
        let registrations = all.iter().map(|executor| executor.register(&w.manager));
        assert!(futures::future::join_all(registrations).await.into_iter().all(|answer| answer.is_ok()));
        let commits = w.store.counters().read().commits - before;
        assert!(commits <= 4, "{commits} writes for 50 registrations and their passes");
        assert_eq!(w.stored().executors().len(), 50);
    })
    .await;
}

/// Group commit costs whoever is alone no time.
#[tokio::test(start_paused = true)]
async fn a_registration_alone_waits_for_no_company() {
    local(async {
        let w = World::new(8).await;
        sleep(Duration::from_millis(1)).await;
        w.store.inject_when(|call| match call.op {
            Op::Commit => vec![Fault::DelayBefore(Duration::from_millis(8))],
            _ => Vec::new(),
        });
        let together: Vec<_> = (1..=16).map(Scripted::new).collect();
        futures::future::join_all(together.iter().map(|executor| executor.register(&w.manager))).await;
        // The passes that follow are writes, too.
        sleep(Duration::from_secs(1)).await;
        let began = Instant::now();
        Scripted::new(17).register(&w.manager).await.unwrap();
        assert_eq!(began.elapsed(), Duration::from_millis(8));
    })
    .await;
}

/// From now on the store takes no write, and says `why`.
pub fn refuse_writes(w: &World, why: &'static str) {
    w.store.inject_when(move |call| match call.op {
        Op::Commit => vec![Fault::Refuse(why.to_owned())],
        _ => Vec::new(),
    });
}

/// Case 26: a reap that the store refuses again and again is told and counted once.
#[tokio::test(start_paused = true)]
async fn a_lapse_is_counted_once_however_often_the_store_refuses_the_reap() {
    local(async {
        let w = World::new(8).await;
        let a = Scripted::new(1);
        w.join(&[&a]).await;
        refuse_writes(&w, "full");
        sleep(3 * LEASE).await;
        assert_eq!(w.counter("leasehold_reaped_leases_total"), 1);
    })
    .await;
}

/// Case 26: a full disk refuses a write every half second, for as long as nobody makes room.
#[tokio::test(start_paused = true)]
async fn a_store_that_refuses_every_write_is_warned_of_every_ten_seconds() {
    let mut file = tempfile::tempfile().unwrap();
    let log =
        tracing_subscriber::fmt().with_ansi(false).without_time().with_writer(Arc::new(file.try_clone().unwrap()));
    let logging = tracing::subscriber::set_default(log.finish());
    local(async {
        let w = World::new(8).await;
        let a = Scripted::new(1);
        w.join(&[&a]).await;
        refuse_writes(&w, "full");
        // It is silent from now on, and cannot be reaped.
        sleep(2 * LEASE).await;
    })
    .await;
    drop(logging);
    let mut text = String::new();
    file.rewind().and_then(|()| file.read_to_string(&mut text)).unwrap();
    for message in ["the store did not take a write", "a pass could not be committed; it will be tried again"] {
        let lines: Vec<_> = text.lines().filter(|line| line.contains(message)).collect();
        assert!((2..=13).contains(&lines.len()), "{} times: {message}", lines.len());
        assert!(lines[0].contains("suppressed=0") && !lines[1].contains("suppressed=0"), "{lines:?}");
    }
}

/// Case 3: a write whose answer is lost is recognised as one's own: no step-down, no second epoch, no second write.
#[tokio::test(start_paused = true)]
async fn my_own_write_is_recognised_when_its_answer_is_lost() {
    local(async {
        let w = World::new(8).await;
        let a = Scripted::new(1);
        w.place(&a);
        for _ in 0..4 {
            w.store.inject(Op::Commit, [Fault::LoseAnswer]);
        }
        a.register(&w.manager).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        a.renew(&w.manager).await.unwrap();
        assert_eq!(w.owned(&a), 8);
        assert!(w.stored().shards().all(|(_, row)| row.epoch.get() == 1), "no second epoch bump");
        assert_eq!(w.ended(), None);
    })
    .await;
}

/// The other half: a write that never arrived is refused retryably, and nothing of it is told.
#[tokio::test(start_paused = true)]
async fn a_write_that_never_arrived_is_found_out_and_refused() {
    local(async {
        let w = World::new(8).await;
        sleep(Duration::from_millis(1)).await;
        let a = Scripted::new(1);
        w.place(&a);
        w.store.inject(Op::Commit, [Fault::LoseRequest]);
        let Refusal::StoreUnavailable { why } = refused(a.register(&w.manager).await) else { panic!("not that") };
        // By then it is known, and STORE_UNAVAILABLE means that nothing was done.
        assert!(why.ends_with("looked up since: nothing was written") && !why.contains("outcome unknown"), "{why}");
        assert_eq!(w.stored().executors().len(), 0);
        a.register(&w.manager).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(w.owned(&a), 8);
    })
    .await;
}

/// Case 3, second half: a genuinely foreign write ends the leadership and nothing more is told.
#[tokio::test(start_paused = true)]
async fn a_foreign_write_ends_the_leadership() {
    local(async {
        let w = World::new(8).await;
        let a = Scripted::new(1);
        w.join(&[&a]).await;
        w.store.inject(Op::Commit, [Fault::ForeignWrite]);
        let b = Scripted::new(2);
        w.place(&b);
        assert!(matches!(b.register(&w.manager).await, Err(CallError::Unknown(_))));
        let Some(LeadershipEnd::Lost(why)) = w.ended() else { panic!("it goes on") };
        assert!(why.contains("another process wrote"), "{why}");
        let received = a.received().len();
        assert!(a.renew(&w.manager).await.is_err());
        sleep(LEASE).await;
        assert_eq!(a.received().len(), received);
    })
    .await;
}

/// R7: deposed, a manager grants nothing more, although it has not noticed by itself.
#[tokio::test(start_paused = true)]
async fn a_deposed_manager_grants_nothing() {
    local(async {
        let w = World::new(8).await;
        let a = Scripted::new(1);
        w.join(&[&a]).await;
        let next = w.successor(settings(8)).await;
        let asked = Instant::now();
        assert!(matches!(refused(a.renew(&w.manager).await), Refusal::LeadershipUnconfirmed { .. }));
        assert_eq!(asked.elapsed(), Duration::ZERO, "there is nothing to wait for");
        assert!(matches!(w.ended(), Some(LeadershipEnd::Lost(_))));
        a.renew(&next.manager).await.unwrap();
    })
    .await;
}

/// R7, case 23's kind: a hiccup of the store is no loss of leadership.
#[tokio::test(start_paused = true)]
async fn a_confirmation_that_is_refused_once_is_tried_again() {
    local(async {
        let w = World::new(8).await;
        let a = Scripted::new(1);
        w.join(&[&a]).await;
        w.store.inject(Op::Confirm, [Fault::Refuse("busy".to_owned())]);
        w.store.inject(Op::Confirm, [Fault::Refuse("busy".to_owned())]);
        a.renew(&w.manager).await.unwrap();
        assert_eq!(w.ended(), None);
    })
    .await;
}

/// A store that cannot confirm is asked again ever more seldom, until it is too late.
#[tokio::test(start_paused = true)]
async fn a_leadership_that_cannot_be_confirmed_is_over_after_a_few_attempts() {
    local(async {
        let w = World::new(8).await;
        let a = Scripted::new(1);
        w.join(&[&a]).await;
        let attempts = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&attempts);
        w.store.inject_when(move |call| match call.op {
            Op::Confirm => {
                counted.fetch_add(1, Ordering::Relaxed);
                vec![Fault::Refuse("busy".to_owned())]
            }
            _ => Vec::new(),
        });
        assert!(a.renew(&w.manager).await.is_err());
        assert!(matches!(w.ended(), Some(LeadershipEnd::Lost(why)) if why.contains("busy")));
        // After 20, 40, 80 ms and so on, then each second.
        let seconds = u32::try_from(LEASE.as_secs()).unwrap();
        assert!((seconds..seconds + 8).contains(&attempts.load(Ordering::Relaxed)), "{attempts:?}");
    })
    .await;
}

/// After each write, so that the store's history does not grow with the age of the cluster.
#[tokio::test(start_paused = true)]
async fn a_write_has_the_store_forget_what_was_before() {
    local(async {
        let w = World::new(8).await;
        let asked = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&asked);
        w.store.inject_when(move |call| {
            counted.fetch_add(u32::from(call.op == Op::Compact), Ordering::Relaxed);
            Vec::new()
        });
        w.join(&[&Scripted::new(1)]).await;
        assert!(asked.load(Ordering::Relaxed) > 0);
    })
    .await;
}

/// L2, case 45: a store that takes no writes for longer than a lease costs no renewal, no lapse and no registration for good.
#[tokio::test(start_paused = true)]
async fn a_store_locked_for_longer_than_a_lease_costs_nobody_a_shard() {
    local(async {
        let w = World::new(8).await;
        let (a, b) = (Scripted::new(1), Scripted::new(2));
        w.join(&[&a]).await;
        let owners: Vec<_> = w.stored().shards().map(|(_, row)| *row).collect();
        refuse_writes(&w, "database is locked");
        w.place(&b);
        let Refusal::StoreUnavailable { why } = refused(b.register(&w.manager).await) else { panic!("not that") };
        assert!(why.starts_with("database is locked"), "{why}");
        w.live(&[&a], 2 * LEASE).await;
        assert!(a.admits());
        assert_eq!(w.stored().shards().map(|(_, row)| *row).collect::<Vec<_>>(), owners);
        w.store.heal();
        b.register(&w.manager).await.unwrap();
        w.quiet(&[&a, &b]).await;
        assert_eq!((w.owned(&a), w.owned(&b)), (4, 4));
    })
    .await;
}

/// L2: nor does one that takes longer to confirm who leads than is left of the leases.
#[tokio::test(start_paused = true)]
async fn a_store_slower_to_confirm_than_leases_last_costs_nobody_a_shard() {
    local(async {
        let w = World::new(8).await;
        let (a, b) = (Scripted::new(1), Scripted::new(2));
        w.join(&[&a, &b]).await;
        let owners: Vec<_> = w.stored().shards().map(|(_, row)| *row).collect();
        sleep(LEASE / 2).await;
        w.store.inject(Op::Confirm, [Fault::DelayBefore(LEASE * 9 / 10)]);
        let (renewed, other) = tokio::join!(a.renew(&w.manager), b.renew(&w.manager));
        assert!(renewed.is_ok() && other.is_ok(), "{renewed:?} {other:?}");
        w.live(&[&a, &b], LEASE).await;
        assert_eq!(w.stored().shards().map(|(_, row)| *row).collect::<Vec<_>>(), owners);
    })
    .await;
}

/// R45: a store that is slow to write delays no renewal.
#[tokio::test(start_paused = true)]
async fn a_slow_write_delays_no_renewal() {
    local(async {
        let w = World::new(8).await;
        let (a, b) = (Scripted::new(1), Scripted::new(2));
        w.join(&[&a]).await;
        w.store.inject(Op::Commit, [Fault::DelayBefore(Duration::from_secs(30))]);
        w.place(&b);
        let registering = b.register(&w.manager);
        let renewing = async {
            sleep(Duration::from_secs(1)).await;
            timeout(Duration::from_millis(10), a.renew(&w.manager)).await.unwrap().unwrap();
        };
        let (registered, ()) = tokio::join!(registering, renewing);
        registered.unwrap();
    })
    .await;
}

/// Case 28: store calls slower than the caller's patience; callers cancel; memory and store agree once it is quiet.
#[tokio::test(start_paused = true)]
async fn cancelled_callers_leave_memory_and_store_in_agreement() {
    local(async {
        let w = World::new(16).await;
        let mut turn = 0_u64;
        w.store.inject_when(move |call| {
            turn += 1;
            match (call.op, turn % 4) {
                (Op::Commit, 0) => vec![Fault::LoseAnswer, Fault::DelayAfter(Duration::from_secs(3))],
                (Op::Commit, 1) => vec![Fault::DelayBefore(Duration::from_secs(3))],
                (Op::Commit, 2) => vec![Fault::LoseRequest],
                _ => Vec::new(),
            }
        });
        let all: Vec<_> = (1..=8).map(Scripted::new).collect();
        for executor in &all {
            w.place(executor);
            drop(timeout(Duration::from_millis(1), executor.register(&w.manager)).await);
        }
        w.store.heal();
        sleep(Duration::from_secs(20)).await;
        for executor in &all {
            executor.register(&w.manager).await.unwrap();
        }
        w.quiet(&all.iter().collect::<Vec<_>>()).await;
        assert_eq!(*w.manager.published().state, w.stored());
        assert!(all.iter().all(|executor| w.owned(executor) == 2));
    })
    .await;
}

/// Case 37: another shard count is refused and the store is untouched.
#[tokio::test(start_paused = true)]
async fn a_store_with_another_shard_count_is_refused_untouched() {
    local(async {
        let w = World::new(64).await;
        sleep(Duration::from_millis(1)).await;
        w.manager.stop().await;
        let before = w.stored();
        use leasehold_persistence::StateStore;
        let other = settings(128);
        let error = w.store.another().load(&other.cluster, other.shard_count).await.unwrap_err().to_string();
        assert!(error.contains("64") && error.contains("128"), "{error}");
        assert_eq!(w.stored(), before);
    })
    .await;
}

/// Case 40's kind: a manager that stops does so once its write is known, and says so to whoever waits.
#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_the_write_in_flight() {
    local(async {
        let w = World::new(8).await;
        sleep(Duration::from_millis(1)).await;
        let a = Scripted::new(1);
        w.place(&a);
        w.store.inject(Op::Commit, [Fault::DelayBefore(Duration::from_secs(4))]);
        let began = Instant::now();
        let stopping = async {
            sleep(Duration::from_secs(1)).await;
            w.manager.stop().await;
        };
        let (registered, ()) = tokio::join!(a.register(&w.manager), stopping);
        assert!(began.elapsed() >= Duration::from_secs(4));
        assert!(w.stored().executor(a.id).is_some());
        drop(registered);
        assert_eq!(w.ended(), Some(LeadershipEnd::Stopped));
    })
    .await;
}

/// S7: an acknowledged registration survives the manager.
#[tokio::test(start_paused = true)]
async fn an_acknowledged_registration_survives_any_end_of_the_manager() {
    local(async {
        let w = World::new(8).await;
        let all: Vec<_> = (1..=6).map(Scripted::new).collect();
        for (at, executor) in all.iter().enumerate() {
            w.place(executor);
            let fault = if at % 2 == 0 { Fault::LoseAnswer } else { Fault::DelayAfter(Duration::from_secs(1)) };
            w.store.inject(Op::Commit, [fault]);
            executor.register(&w.manager).await.unwrap();
        }
        let next = w.successor(settings(8)).await;
        for executor in &all {
            executor.renew(&next.manager).await.unwrap();
        }
        let _: Arc<_> = next.manager.published();
    })
    .await;
}

/// A store that takes 4 s per write, and a manager with 200 registrations whose callers left after 2 s.
async fn behind_with_registrations(first: &Scripted) -> World {
    let w = World::new(8).await;
    w.place(&Scripted::new(1));
    first.register(&w.manager).await.unwrap();
    w.store.inject_when(|call| match call.op {
        Op::Commit => vec![Fault::DelayBefore(Duration::from_secs(4))],
        _ => Vec::new(),
    });
    let burst: Vec<_> = (2..=201).map(Scripted::new).collect();
    let answers = burst.iter().map(|executor| timeout(Duration::from_secs(2), executor.register(&w.manager)));
    assert!(futures::future::join_all(answers).await.iter().all(Result::is_err), "a burst is not refused");
    w
}

#[tokio::test(start_paused = true)]
async fn a_manager_that_is_behind_sheds_new_registrations_at_once_and_finishes_those_it_admitted() {
    local(async {
        let (w, late) = (behind_with_registrations(&Scripted::new(1)).await, Scripted::new(202));
        let began = Instant::now();
        let shed = refused(late.register(&w.manager).await);
        assert!(matches!(shed, Refusal::Overloaded { used: 200, .. }) && shed.retry_after().is_some(), "{shed}");
        assert_eq!(began.elapsed(), Duration::ZERO);

        sleep(Duration::from_secs(10)).await;
        assert_eq!(w.stored().executors().len(), 201, "nothing was stored for the one that was shed");
        late.register(&w.manager).await.unwrap();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn renewals_and_status_are_answered_while_registrations_are_shed() {
    local(async {
        let first = Scripted::new(1);
        let w = behind_with_registrations(&first).await;
        leasehold_rpc::manager::Manager::status(&w.manager, Detail::Brief).await.unwrap();
        first.renew(&w.manager).await.unwrap();
    })
    .await;
}
