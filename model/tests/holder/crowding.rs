//! Many executors that join at once.

use super::bench::*;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::holder::{Event, Purpose};

fn shed() -> Refusal {
    Refusal::Overloaded { resource: "registrations waiting".into(), used: 128, limit: 128 }
}

#[test]
fn hosts_that_joined_or_were_prompted_in_a_burst_spread_their_renewals() {
    let mut per_second = [[0; 20]; 2];
    for seed in 0..2000 {
        let mut bench = Bench::new(identity());
        for (cause, renewals) in [Event::Started { seed }, Event::RenewNow].into_iter().zip(&mut per_second) {
            bench.step(cause);
            bench.answer(Ok(grant(1, set(M1, 10, &[]))));
            renewals[usize::try_from(bench.armed(Purpose::Call).since(bench.now).as_secs()).unwrap()] += 1;
        }
    }
    assert!(per_second.as_flattened().iter().all(|count| (60..140).contains(count)), "{per_second:?}");
}

#[test]
fn registrations_that_a_busy_manager_does_not_answer_back_off_for_long_and_still_use_the_whole_patience() {
    let mut bench = Bench::started();
    let began = bench.now;
    bench.refuse(shed());
    let attempts = [(); 40].map(|()| {
        bench.fire(Purpose::Call);
        bench.answer(Err(CallError::Unknown("no answer".into())));
        bench.now.since(began).as_secs()
    });
    let within = |seconds: std::ops::Range<u64>| attempts.iter().filter(|at| seconds.contains(at)).count();
    assert!(within(0..30) <= 10 && within(50..60) >= 10, "{attempts:?}");
}
