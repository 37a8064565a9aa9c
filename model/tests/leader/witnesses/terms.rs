//! Switching witnesses on and off, and changing their list.

use super::*;
use leasehold_model::leader::CommitFailure;
use leasehold_model::witness::Witnessing;

fn granted(c: &mut Cluster, n: u128) -> (Ttl, Witnessing) {
    let request = c.renew(n);
    (c.w.grant(request).ttl, c.w.grant(request).witnessing.clone())
}

fn stored_length(c: &Cluster) -> Ttl {
    c.w.stored.executor(executor(1)).unwrap().lease_length
}

#[test]
fn w1_only_executors_that_can_ask_get_witnesses_and_an_older_manager_reads_the_whole_length() {
    let mut c = Cluster::new(witnessed("abc"), 0);
    let (new, old) = (c.register(1), c.w.register(2));
    assert_eq!((c.w.grant(new).ttl, &c.w.grant(new).witnessing), (seconds(6), &Witnessing::On(terms("abc"))));
    assert_eq!((c.w.grant(old).ttl, &c.w.grant(old).witnessing), (seconds(60), &Witnessing::Off));
    assert_eq!(stored_length(&c), seconds(300));
    assert_eq!((c.reaped_after(1), c.reaped_after(2)), (6, 54));
}

#[test]
fn w1_witnesses_are_stored_before_a_grant_names_them() {
    let mut c = Cluster { renewing: Vec::new(), ..Cluster::new(settings(), 1) };
    c.fail_over(witnessed("abc"));
    c.w.prompt = false;
    let request = c.renew(1);
    c.w.fail_next(CommitFailure::Unavailable("the disk is full".into()));
    c.w.be_prompt();
    assert_eq!(c.w.grant(request).witnessing, Witnessing::Off);
    c.run(1);
    assert_eq!(granted(&mut c, 1), (seconds(6), Witnessing::On(terms("abc"))));
}

#[test]
fn w1_a_plain_lease_from_before_the_switch_is_waited_for_also_by_the_next_leader() {
    for (switched_for, lasts) in [(10, 60), (60, 6)] {
        let mut c = Cluster::new(settings(), 1);
        c.fail_over(witnessed("abc"));
        c.run(switched_for);
        c.renewing.clear();
        c.fail_over(witnessed("abc"));
        assert_eq!(c.reaped_after(1), lasts);
    }
}

#[test]
fn w1_the_whole_length_applies_to_an_executor_that_may_hold_an_uncut_grant_of_an_older_manager() {
    let mut c = Cluster::new(witnessed("abc"), 0);
    c.register(1);
    c.fail_over(witnessed("abc"));
    assert_eq!(c.reaped_after(1), 300);
}

#[test]
fn w1_after_switching_off_witnesses_count_until_the_executor_has_heard_of_it() {
    let mut c =
        Cluster { renewing: vec![1], riding: vec![(2, "abc"), (3, "abc")], ..Cluster::new(witnessed("abc"), 3) };
    c.fail_over(settings());
    c.run(100);
    assert_eq!(granted(&mut c, 1), (seconds(60), Witnessing::Off));
    assert_eq!((stored_length(&c), c.w.stored.witnessed_lease(executor(1))), (seconds(60), None));
    c.riding.clear();
    assert_eq!(c.reaped_after(2), 6);
}

#[test]
fn w5_a_majority_of_each_list_is_needed_until_the_executor_has_heard_the_new_one() {
    let mut c = Cluster { renewing: vec![1], riding: vec![(2, "ab"), (3, "ab")], ..Cluster::new(witnessed("abc"), 3) };
    c.fail_over(witnessed("bcd"));
    c.run(30);
    assert!(c.is_registered(2), "c and d are a silent majority of the new list only");
    let lists = |n| c.w.stored.witnessed_lease(executor(n)).unwrap().terms.clone();
    assert_eq!((lists(1), lists(2)), (vec![terms("bcd")], vec![terms("abc"), terms("bcd")]));
}
