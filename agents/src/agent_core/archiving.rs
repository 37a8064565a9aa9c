//! Starts and ends moves to the archive layer. A move runs in the background, and no job waits for it.

use super::super::agent_phase::Phase;
use super::{AgentCore, Effect};
use leasehold_persistence::oplog::Error;
use leasehold_persistence::oplog::layers::Moved;

impl AgentCore {
    /// Begins a move if one is due, provided that the oplog is open and the agent is not about to end.
    pub(super) fn look_at_layers(&mut self, out: &mut Vec<Effect>) {
        let open = matches!(
            self.phase,
            Phase::Idle | Phase::Finding(_) | Phase::Appending(_) | Phase::ReadingBack(_) | Phase::Consulting(_)
        );
        if open && self.closing.is_none() {
            self.archiving.look(self.moment.now, self.next, out);
        }
    }

    /// Handles the end of a move. If the store has fenced this writer, the agent stops for good.
    ///
    /// If another store call is under way, the agent does not stop here. That call is fenced too, and only its answer
    /// shows what became of its job.
    pub(super) fn archived(&mut self, phase: Phase, answer: Result<Moved, Error>, out: &mut Vec<Effect>) {
        self.archiving.ended(answer.as_ref().ok().copied(), self.moment.now);

        // `Fenced` without a recorded writer may just mean that the agent was deleted. So ignore it here: the agent's
        // next store call finds out.
        let Err(Error::Fenced { recorded: recorded @ Some(_), .. }) = answer else {
            self.phase = phase;
            return;
        };

        match phase {
            Phase::Idle | Phase::Dormant => self.latch(recorded, None, out),
            Phase::Reserving(call) => self.latch(recorded, Some((call.job.id, false)), out),
            Phase::Consulting(consulting) => {
                out.push(Effect::DropConsultation);
                self.latch(recorded, Some((consulting.job.id, false)), out);
            }
            Phase::Claiming
            | Phase::Replaying(_)
            | Phase::Finding(_)
            | Phase::Appending(_)
            | Phase::ReadingBack(_)
            | Phase::Suspending
            | Phase::Deleting(_)
            | Phase::Fenced(_)
            | Phase::Stopped => self.phase = phase,
        }
    }
}
