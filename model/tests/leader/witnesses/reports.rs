//! `status` says only what the leader, or a witness, has been told.

use super::*;
use leasehold_model::report::Level;
use leasehold_model::{ShardCount, ShardId};

#[test]
fn c7_a_new_leader_calls_a_shard_served_only_once_its_owner_has_reported() {
    for settings in [settings(), witnessed("abc")] {
        let mut c = Cluster { renewing: Vec::new(), ..Cluster::new(settings.clone(), 2) };
        c.fail_over(settings);
        let status = c.w.full_status();
        let (summary, note) =
            (status.summary.unwrap(), "20 of 20 shards are not confirmed: e1, e2 have not reported to this leader yet");
        assert_eq!((summary.sentence, summary.level), (format!("{note}."), Level::InDoubt));
        assert_eq!((status.notes, status.troubles), (vec![note.to_owned()], Vec::new()));
        c.renew(1);
        assert!(c.w.full_status().summary.unwrap().sentence.starts_with("10 of 20 shards are not confirmed: e2 has"));
        c.renew(2);
        assert_eq!(c.w.full_status().summary.unwrap().sentence, "All 20 shards are served.");
    }
}

#[test]
fn c7_an_owner_that_has_not_reported_for_a_lease_is_a_problem_however_long_its_stored_lease() {
    let mut c = Cluster::new(witnessed("abc"), 1);
    c.register(2);
    c.w.pass_time(Duration::from_secs(1));
    c.fail_over(witnessed("abc"));
    c.run(5);
    assert_eq!(c.w.full_status().troubles, Vec::<String>::new());
    c.run(1);
    assert_eq!(c.w.full_status().troubles, ["e2 has not reported to this leader for 6.0 s"]);
}

#[test]
fn c7_a_host_rides_through_only_for_the_shards_that_it_serves() {
    let (mut witness, now, count) = (Witness::start(address('a'), Tick::ZERO), Tick(1), ShardCount::new(12).unwrap());
    let mut ask = |n, serving: Vec<u32>| {
        let serving = serving.into_iter().map(ShardId).collect();
        witness.extend(now, &ExtensionRequest { serving, ..request('a') }, key_hash(n)).unwrap();
        let riding = witness.riding_through(now).unwrap();
        (riding.to_string(), riding.unserved(count).unwrap_or_default())
    };
    let (riding, unserved) = ask(1, Vec::new());
    assert_eq!(riding, "1 executor keeps its lease, but serves no shard");
    assert_eq!(unserved, "12 of 12 shards are not known to be served (0-11)");
    let (riding, unserved) = ask(2, vec![0, 1, 2, 3, 7]);
    assert!(riding.starts_with("1 executor is riding through") && riding.ends_with("serves no shard"), "{riding}");
    assert_eq!(unserved, "7 of 12 shards are not known to be served (4-6, 8-11)");
}
