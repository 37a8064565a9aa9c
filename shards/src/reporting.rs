//! The problems that this process reports to the leader, which `shard-manager status` shows.
//!
//! A problem is *open* for as long as its [`Reported`] guard exists, and each renewal carries the open ones. A problem
//! has a number, by which the leader passes on an operator's request to retry.

use crate::lock;
use crate::member::Member;
use leasehold_actors::extension::OpenProblem;
use leasehold_model::problem::{Problem, Problems};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::SetOnce;

/// The problems that are open now.
#[derive(Default)]
pub(crate) struct OpenProblems {
    last_number: u64,
    /// Each problem by its number, with a flag that is set when an operator asks for a retry. Numbers rise, so a report
    /// that cannot list all problems prefers the older ones.
    open: BTreeMap<u64, (Problem, Arc<SetOnce<()>>)>,
}

impl OpenProblems {
    /// What a renewal carries.
    pub(crate) fn report(&self) -> Problems {
        Problems::new(self.open.iter().map(|(number, (problem, _))| (*number, problem.clone())))
    }

    pub(crate) fn has(&self, what: &str) -> bool {
        self.open.values().any(|(problem, _)| problem.what == what)
    }

    /// Signals that an operator has retried the problems with these `numbers`. A repeated or unknown number is ignored.
    pub(crate) fn retry(&self, numbers: &[u64]) {
        for (_, retried) in numbers.iter().filter_map(|number| self.open.get(number)) {
            retried.set(()).ok();
        }
    }
}

/// A problem that `status` shows until this is dropped.
pub(crate) struct Reported {
    member: Arc<Member>,
    number: u64,
    retried: Arc<SetOnce<()>>,
}

impl Reported {
    pub(crate) fn new(member: &Arc<Member>, problem: Problem) -> Self {
        let mut problems = lock(&member.problems);
        let retried = Arc::new(SetOnce::new());
        problems.last_number += 1;
        let number = problems.last_number;
        problems.open.insert(number, (problem, Arc::clone(&retried)));
        member.progressed();
        Self { member: Arc::clone(member), number, retried }
    }
}

impl OpenProblem for Reported {
    async fn retried(&self) {
        self.retried.wait().await;
    }
}

impl Drop for Reported {
    fn drop(&mut self) {
        lock(&self.member.problems).open.remove(&self.number);
        self.member.progressed();
    }
}
