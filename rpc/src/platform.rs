//! The system calls that only Linux has, each with a portable fallback.
//!
//! `LEASEHOLD_PLATFORM=portable` selects the fallbacks on Linux too.

mod process;

pub use process::{Activity, CoreMeter, CoreUse, MainThread, ProcessId};

use leasehold_model::poison::abort_or_recover;
use rustix::io::Errno;
use rustix::process::{Pid, getppid, test_kill_process};
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, UNIX_EPOCH};
use tokio::net::TcpListener;

/// The variable that selects the platform.
const VARIABLE: &str = "LEASEHOLD_PLATFORM";
/// How often the fallback checks whether a process has ended.
const PROCESS_POLL: Duration = Duration::from_millis(20);
/// If the wall clock gains this much on the steady clock between two readings, assume that the machine has slept. A
/// smaller gain is noise, or a correction by NTP.
const SHORTEST_SLEEP: Duration = Duration::from_millis(50);

/// Which system calls are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Platform {
    /// Those of Linux.
    #[cfg(target_os = "linux")]
    Linux,
    /// Only those of POSIX.
    Portable,
}

impl Platform {
    /// The platform of this process.
    #[must_use]
    #[inline]
    pub fn current() -> Self {
        static CURRENT: LazyLock<Platform> = LazyLock::new(|| match std::env::var_os(VARIABLE) {
            #[cfg(target_os = "linux")]
            chosen if chosen.as_ref().is_none_or(|chosen| chosen != "portable") => Platform::Linux,
            _ => Platform::Portable,
        });
        *CURRENT
    }

    /// Monotonic time that keeps counting while the machine sleeps.
    ///
    /// The fallback treats each forward jump of the wall clock as a sleep. If the jump had another cause, a lease may
    /// end too early, but it never lasts too long.
    #[must_use]
    #[inline]
    pub fn boot_time(self) -> Duration {
        static SLEEPS: Mutex<Sleeps> = Mutex::new(Sleeps { last: None, total: Duration::ZERO });
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => read(ClockId::Boottime),
            Self::Portable => {
                let mut sleeps = SLEEPS.lock().unwrap_or_else(abort_or_recover);
                sleeps.add_to(read(ClockId::Monotonic), UNIX_EPOCH.elapsed().unwrap_or_default())
            }
        }
    }

    /// An id that differs for each boot of each machine. The fallback returns `None`.
    #[must_use]
    pub fn boot_id(self) -> Option<String> {
        Some(self.read_proc("sys/kernel/random/boot_id")?.trim().to_owned())
    }

    /// The addresses of this machine's interfaces, except loopback and link-local ones. The fallback returns `None`.
    #[must_use]
    pub fn interface_addresses(self) -> Option<BTreeSet<IpAddr>> {
        let routes = self.read_proc("net/fib_trie")?;
        let v6 = self.read_proc("net/if_inet6").unwrap_or_default();

        // In `fib_trie`, each of the machine's own addresses is followed by the line `/32 host LOCAL`.
        let local = routes.lines().zip(routes.lines().skip(1)).filter(|(_, mark)| mark.trim() == "/32 host LOCAL");
        let v4 = local.filter_map(|(line, _)| line.split_whitespace().last()?.parse::<Ipv4Addr>().ok());
        let v4 = v4.filter(|it| !it.is_link_local()).map(IpAddr::V4);

        // Each line of `if_inet6` begins with an address in hexadecimal.
        let v6 = v6.lines().filter_map(|line| u128::from_str_radix(line.split(' ').next()?, 16).ok());
        let v6 = v6.map(Ipv6Addr::from).filter(|it| !it.is_unicast_link_local()).map(IpAddr::V6);

        Some(v4.chain(v6).filter(|it| !it.is_loopback()).collect())
    }

    /// A path by which this program can be started again. On Linux it works also after the file was replaced.
    ///
    /// # Errors
    /// The system cannot tell the path.
    pub fn own_program(self) -> io::Result<PathBuf> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => Ok("/proc/self/exe".into()),
            Self::Portable => std::env::current_exe(),
        }
    }

    /// Makes orphaned descendants children of this process. The fallback leaves them to process 1.
    ///
    /// # Errors
    /// The system refuses.
    pub fn adopt_orphans(self) -> io::Result<()> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => Ok(rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?),
            Self::Portable => Ok(()),
        }
    }

    /// Asks the kernel to send this process SIGTERM when the parent's thread that started it ends. The fallback does
    /// nothing.
    ///
    /// # Errors
    /// The system refuses.
    pub fn end_with_parent(self) -> io::Result<()> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => Ok(rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))?),
            Self::Portable => Ok(()),
        }
    }

    /// An id of this process's PID namespace, unique among those that exist now. The fallback returns `None`.
    #[must_use]
    pub fn pid_namespace(self) -> Option<String> {
        if self == Self::Portable {
            return None;
        }
        let link = std::fs::read_link("/proc/self/ns/pid").ok()?;
        Some(link.display().to_string())
    }

    /// Whether `file` is on a file system that is known to be local. Only there does a lock exclude every other
    /// process: NFS, FUSE and the shared folders of virtual machines may grant it twice. The fallback returns `None`.
    #[must_use]
    pub fn is_local(self, file: &File) -> Option<bool> {
        match (self, file) {
            #[cfg(target_os = "linux")]
            (Self::Linux, file) => linux::is_local(file),
            (Self::Portable, _) => None,
        }
    }

    /// Whether the process was started with SIGHUP ignored, as by `nohup`. The fallback guesses yes if standard output
    /// is no terminal, because `nohup` redirects it.
    #[must_use]
    pub fn ignores_hangup(self) -> bool {
        let Some(status) = self.read_proc("self/status") else { return !io::IsTerminal::is_terminal(&io::stdout()) };
        let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
        // SIGHUP is the lowest bit.
        mask.is_some_and(|mask| mask & 1 == 1)
    }

    fn read_proc(self, path: &str) -> Option<String> {
        if self == Self::Portable {
            return None;
        }
        std::fs::read_to_string(format!("/proc/{path}")).ok()
    }

    /// Resolves when the process `pid` has ended, never before. The fallback notices the end only once that process has
    /// been reaped, unless it is the parent of this process.
    pub async fn process_ended(self, pid: Pid) {
        #[cfg(target_os = "linux")]
        if self == Self::Linux {
            match linux::process_ended(pid).await {
                Ok(()) => return,
                // There is no pidfd before Linux 5.3, or where system calls are filtered.
                Err(error) => tracing::debug!(%error, "no pidfd; the process is polled"),
            }
        }

        // The end of the parent shows at once, because this process then gets another parent.
        let is_parent = getppid() == Some(pid);
        while test_kill_process(pid) != Err(Errno::SRCH) && (!is_parent || getppid() == Some(pid)) {
            tokio::time::sleep(PROCESS_POLL).await;
        }
    }

    /// Lowers the priority of the calling thread.
    ///
    /// # Errors
    /// Only Linux has a priority for each thread.
    pub fn lower_thread_priority(self) -> io::Result<()> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => Ok(rustix::process::nice(10).map(drop)?),
            Self::Portable => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Makes the kernel refuse new connections, but keep those that already wait to be accepted.
    ///
    /// # Errors
    /// The platform is not Linux 5.7 or later.
    pub fn refuse_new_connections(self, listener: &TcpListener) -> io::Result<()> {
        match (self, socket2::SockRef::from(listener)) {
            // The socket is bound to an interface that does not exist, so no further connection can arrive.
            #[cfg(target_os = "linux")]
            (Self::Linux, socket) => socket.bind_device_by_index_v4(std::num::NonZeroU32::new(i32::MAX.unsigned_abs())),
            (Self::Portable, _) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Limits the unsent data that the kernel buffers to about `bytes`. By default it buffers megabytes, which hides a
    /// slow reader's progress from the writer.
    ///
    /// # Errors
    /// The system cannot do that.
    pub fn limit_unsent(self, stream: &tokio::net::TcpStream, bytes: u32) -> io::Result<()> {
        match (self, socket2::SockRef::from(stream), bytes) {
            #[cfg(target_os = "linux")]
            (Self::Linux, socket, bytes) => socket.set_tcp_notsent_lowat(bytes),
            (Self::Portable, ..) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Ends the connection when its peer has taken none of the waiting data for `limit`. `None`
    /// is the system's default.
    ///
    /// # Errors
    /// The system cannot do that.
    pub fn limit_unacknowledged(self, stream: &tokio::net::TcpStream, limit: Option<Duration>) -> io::Result<()> {
        match (self, socket2::SockRef::from(stream), limit) {
            #[cfg(target_os = "linux")]
            (Self::Linux, socket, limit) => socket.set_tcp_user_timeout(limit),
            (Self::Portable, ..) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

#[inline]
fn read(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).expect("steady clocks start at zero")
}

/// Adds up the times by which the wall clock has jumped ahead of the steady clock.
struct Sleeps {
    /// The last steady and wall times.
    last: Option<(Duration, Duration)>,
    total: Duration,
}

impl Sleeps {
    /// Takes a reading of both clocks, and returns the steady time plus all sleeps so far.
    fn add_to(&mut self, steady: Duration, wall: Duration) -> Duration {
        let (last_steady, last_wall) = self.last.replace((steady, wall)).unwrap_or((steady, wall));
        let gained = wall.saturating_sub(last_wall).saturating_sub(steady - last_steady);
        if gained >= SHORTEST_SLEEP {
            self.total += gained;
        }
        steady + self.total
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use rustix::io::Errno;
    use rustix::process::{Pid, PidfdFlags, pidfd_open};
    use tokio::net::unix::pipe;

    /// The types that `statfs` reports for local file systems.
    const LOCAL_FILE_SYSTEMS: [u32; 10] = [
        0x0000_ef53, // ext2, ext3 and ext4
        0x5846_5342, // XFS
        0x9123_683e, // Btrfs
        0x2fc1_2fc1, // ZFS
        0xf2f5_2010, // F2FS
        0xca45_1a4e, // bcachefs
        0x2405_1905, // UBIFS
        0x794c_7630, // overlayfs
        0x0102_1994, // tmpfs
        0x8584_58f6, // ramfs
    ];

    pub(super) fn is_local(file: &std::fs::File) -> Option<bool> {
        // The width and the sign of this field depend on the processor.
        let file_system = rustix::fs::fstatfs(file).ok()?.f_type as u32;
        Some(LOCAL_FILE_SYSTEMS.contains(&file_system))
    }

    pub(super) async fn process_ended(pid: Pid) -> std::io::Result<()> {
        let process = match pidfd_open(pid, PidfdFlags::empty()) {
            Err(Errno::SRCH) => return Ok(()),
            // A pidfd is not a pipe, but it can be wrapped as one, because we only wait for it to become readable.
            // `AsyncFd` would need unsafe code.
            opened => pipe::Receiver::from_owned_fd_unchecked(opened?)?,
        };
        process.readable().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::process::{Command, Stdio};

    #[test]
    fn the_portable_clock_counts_a_sleep_and_never_goes_back() {
        let mut sleeps = Sleeps { last: None, total: Duration::ZERO };
        let mut at = |steady, wall| sleeps.add_to(Duration::from_secs(steady), Duration::from_secs(wall)).as_secs();
        assert_eq!([at(10, 1000), at(11, 1001)], [10, 11]);
        assert_eq!(at(12, 1062), 72, "a minute of sleep");
        assert_eq!([at(13, 500), at(14, 501)], [73, 74], "the wall clock was set back");
        assert_eq!(at(15, 512), 85, "a sleep after that counts too");
    }

    #[tokio::test]
    async fn the_end_of_a_process_is_noticed_on_each_platform_and_not_before() {
        for platform in [Platform::current(), Platform::Portable] {
            let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
            let mut ended = std::pin::pin!(platform.process_ended(Pid::from_child(&child)));
            assert!(tokio::time::timeout(3 * PROCESS_POLL, &mut ended).await.is_err());
            child.kill().unwrap();
            child.wait().unwrap();
            tokio::time::timeout(Duration::from_secs(30), ended).await.unwrap();
            assert!(platform.process_ended(Pid::from_child(&child)).now_or_never().is_some());
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn u16_only_a_listed_file_system_is_local() {
        let in_tmpfs = File::from(rustix::fs::memfd_create("test", rustix::fs::MemfdFlags::CLOEXEC).unwrap());
        assert_eq!(Platform::Linux.is_local(&in_tmpfs), Some(true));
        assert_eq!(Platform::Linux.is_local(&File::open("/proc/self/stat").unwrap()), Some(false));
        assert_eq!(Platform::Portable.is_local(&in_tmpfs), None);
    }

    #[test]
    fn the_portable_platform_reads_nothing_in_proc() {
        assert_eq!(Platform::Portable.boot_id(), None);
        assert_eq!(Platform::current().boot_id().is_some(), Platform::current() != Platform::Portable);
    }
}
