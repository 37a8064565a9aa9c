//! Takes the gateways' reports on which executors they can reach.
//!
//! [`crate::health::Reachability`] judges the reports. This module feeds it, and starts a pass when a verdict changes,
//! so that shards leave an executor that no gateway reaches.

use super::{Effect, Leader, Note, Reply, RequestId};
use crate::reachability::Report;
use crate::time::Tick;

impl Leader {
    pub(super) fn on_reachability(&mut self, now: Tick, request: RequestId, report: Report, out: &mut Vec<Effect>) {
        let answer = self.records.reachability.hear(now, &self.state, report);
        out.push(Effect::Reply(request, answer.map_or_else(Reply::Refused, Reply::Reachability)));
        if self.review_reachability(now, out) || self.records.reachability.unstored(&self.state).is_some() {
            self.want_pass(now, out);
        }
    }

    /// Judges anew which executors are unreachable. Returns whether a verdict has changed.
    pub(super) fn review_reachability(&mut self, now: Tick, out: &mut Vec<Effect>) -> bool {
        let has_taker = self.records.reachability.is_probing() && self.fleet(now).has_taker();
        let reachability = &mut self.records.reachability;
        let before = reachability.count_suspects();
        let changed = reachability.review(now, &self.state, has_taker);
        let suspects = reachability.count_suspects();
        let next = reachability.next_review();

        if suspects != before {
            out.push(Effect::Note(Note::Unreachable(suspects)));
        }
        for id in &changed {
            self.planner.touch(*id);
            if reachability.is_emptied(*id) {
                out.push(Effect::Note(Note::Emptied(*id)));
            }
        }
        self.arm(next, out);
        !changed.is_empty()
    }
}
