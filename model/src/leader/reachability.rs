//! Connects the gateways' reports with passes. [`crate::health::Reachability`] decides.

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

    /// Returns whether a verdict has changed.
    pub(super) fn review_reachability(&mut self, now: Tick, out: &mut Vec<Effect>) -> bool {
        let has_taker = self.records.reachability.is_probing() && self.fleet(now).has_taker();
        let reachability = &mut self.records.reachability;
        let before = reachability.count_suspects();
        let changed = reachability.review(now, &self.state, has_taker);
        let (suspects, next) = (reachability.count_suspects(), reachability.next_review());
        out.extend((suspects != before).then_some(Effect::Note(Note::Unreachable(suspects))));
        for id in &changed {
            self.planner.touch(*id);
            out.extend(reachability.is_emptied(*id).then_some(Effect::Note(Note::Emptied(*id))));
        }
        self.arm(next, out);
        !changed.is_empty()
    }
}
