//! How the kernel schedules the threads that carry an application's requests.

/// Keeps the calling thread from preempting another when it wakes. Its share of the processor stays the same.
///
/// On busy cores, the application then finishes its requests undisturbed, and this thread finds several at once. With an
/// idle core nothing changes. A thread that keeps a lease must not call this.
pub fn use_batch_policy() {
    #[cfg(target_os = "linux")]
    if !linux::may_kill_for_system_calls()
        && let Err(error) = linux::replace_default_policy()
    {
        tracing::debug!(%error, "the thread keeps its scheduling policy");
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use std::{fs, io};

    /// A process cannot read the rules of its seccomp filter. Some end it, such as systemd's `SystemCallFilter=~@resources`.
    pub fn may_kill_for_system_calls() -> bool {
        !fs::read_to_string("/proc/self/status").is_ok_and(|it| it.contains("\nSeccomp:\t0\n"))
    }

    /// A policy that an operator has chosen stays.
    #[allow(unsafe_code, reason = "neither the standard library nor rustix can set a scheduling policy")]
    pub fn replace_default_policy() -> io::Result<()> {
        // SAFETY: the thread is the calling one, the pointers are to local values, and `sched_param` has only integers.
        let code = unsafe {
            let (thread, mut policy, mut parameters) = (libc::pthread_self(), 0, std::mem::zeroed());
            match libc::pthread_getschedparam(thread, &mut policy, &mut parameters) {
                0 if policy == libc::SCHED_OTHER => libc::pthread_setschedparam(thread, libc::SCHED_BATCH, &parameters),
                code => code,
            }
        };
        if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code)) }
    }
}
