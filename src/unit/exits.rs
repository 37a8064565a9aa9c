//! Tells from an exit status whether an application's own code has ended it. Nothing here does I/O, reads a clock, logs
//! or awaits.
//!
//! The executor may blame the key whose code was running for a crash, but never for a kill. So in doubt it is a kill.

use leasehold_model::unit::End;
use rustix::process::Signal;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

/// The signals that a process gets for a fault of its own.
const FAULTS: [Signal; 6] = [Signal::ABORT, Signal::SEGV, Signal::BUS, Signal::ILL, Signal::FPE, Signal::TRAP];
/// A shell exits with this plus the number of the signal that has ended its command.
const SIGNAL_BASE: i32 = 128;

/// Whose exit status the unit has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// That of a script, which has started the process that has joined.
    Wrapper,
    /// That of the process that has joined.
    Application,
    /// The same, and its main thread has caused it.
    MainThread,
}

pub(super) fn end_of(exit: ExitStatus, source: Source) -> End {
    let is_fault = |signal| FAULTS.iter().any(|fault| fault.as_raw() == signal);
    let has_crashed = match (exit.signal(), exit.code()) {
        (Some(signal), _) => is_fault(signal),
        (None, Some(code)) if code > SIGNAL_BASE => is_fault(code - SIGNAL_BASE),
        // Some wrappers exit with 1 also when their command was killed.
        (None, _) => source != Source::Wrapper,
    };

    match source {
        _ if !has_crashed => End::Killed,
        Source::MainThread => End::CrashedOnMainThread,
        Source::Wrapper | Source::Application => End::Crashed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c10_a_fault_or_an_own_exit_is_a_crash_and_a_kill_never_is() {
        let signalled = |signal: Signal| ExitStatus::from_raw(signal.as_raw());
        let exited = |code: i32| ExitStatus::from_raw(code << 8);
        for (exit, of_application, of_wrapper) in [
            (signalled(Signal::ABORT), End::Crashed, End::Crashed),
            (exited(139), End::Crashed, End::Crashed),
            (exited(1), End::Crashed, End::Killed),
            (signalled(Signal::KILL), End::Killed, End::Killed),
            (signalled(Signal::TERM), End::Killed, End::Killed),
            (exited(137), End::Killed, End::Killed),
        ] {
            assert_eq!(end_of(exit, Source::Application), of_application, "{exit}");
            assert_eq!(end_of(exit, Source::Wrapper), of_wrapper, "{exit}");

            let is_of_main_thread = end_of(exit, Source::MainThread) == End::CrashedOnMainThread;
            assert_eq!(is_of_main_thread, of_application == End::Crashed, "{exit}");
        }
    }
}
