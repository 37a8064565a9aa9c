//! Finds out what an application runs while it is blocked, and what it ran when it ended.
//!
//! A blocked or crashed application sends no lines. So it writes what it runs into a file that both processes keep open.
//! [`Blockage`] judges what is read there.
//!
//! | Offset | Content |
//! | --- | --- |
//! | 0 | `!` while the application is short of memory |
//! | 1 | `+` while the mark is set |
//! | 2 | The mark: one line of JSON, with the work whose first step is running |
//! | 8192 | The latest sample: one line of JSON, with a `number` that changes with each sample |

use leasehold_model::unit::End;
use leasehold_objects_storage::strikes::{
    Blockage, BlockageLog, Culprit, Ending, FIRST_SAMPLE_AFTER, Running, Sample, Silence,
};
use leasehold_rpc::platform::{Activity, CoreMeter, MainThread, ProcessId};
use rustix::process::Pid;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;

const MARK_AT: usize = 2;
const SAMPLE_AT: usize = 8 * 1024;
const FILE_BYTES: usize = 32 * 1024;
/// How often the file is read while the application may be blocked.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// An application that owes a claim and has written no sample for this long cannot take one.
const UNSAMPLED_AFTER: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
struct NumberedSample {
    number: u64,
    #[serde(flatten)]
    sample: Sample,
}

/// What the file has at one moment. A part that is being written, or cannot be read, counts as absent.
#[derive(Default)]
struct Content {
    is_short_of_memory: bool,
    mark: Option<Running>,
    sample: Option<NumberedSample>,
}

impl Content {
    fn parse(bytes: &[u8]) -> Self {
        let is_marked = bytes.get(1) == Some(&b'+');
        Self {
            is_short_of_memory: bytes.first() == Some(&b'!'),
            mark: if is_marked { line_at(bytes, MARK_AT) } else { None },
            sample: line_at(bytes, SAMPLE_AT),
        }
    }
}

fn line_at<T: DeserializeOwned>(bytes: &[u8], offset: usize) -> Option<T> {
    let line = bytes.get(offset..)?.split(|byte| *byte == b'\n').next()?;
    serde_json::from_slice(line).ok()
}

/// What the kernel shows of the application.
struct Process {
    id: ProcessId,
    cores: CoreMeter,
    main_thread: MainThread,
}

impl Process {
    fn of(pid: Pid) -> Self {
        let id = ProcessId::of(pid.as_raw_nonzero().get().cast_unsigned());
        Self { cores: CoreMeter::new(id.clone()), id, main_thread: MainThread::of(pid) }
    }
}

pub(crate) struct Watch {
    file: File,
    path: PathBuf,
    /// `None` if the holder cannot see the application's process.
    process: Option<Process>,
    is_ended_by_main_thread: bool,
    blockage: Blockage,
    /// As of the last look.
    silence: Silence,
    log: BlockageLog,
    looked_at: Instant,
    /// The number of the last sample, and when it was read.
    last_sample: Option<(u64, Instant)>,
    /// The activity of the process when its samples were first missed in this blockage.
    unsampled_from: Option<Activity>,
}

impl Watch {
    /// Makes the file. The application removes its name once it has opened it.
    pub(crate) fn create(path: PathBuf, process: Option<Pid>, stall_timeout: Duration) -> io::Result<Self> {
        // An earlier application may still have the file of an earlier session open.
        drop(fs::remove_file(&path));
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        // The application may map the file, and could not write to a hole on a full disk.
        file.write_all_at(&[0; FILE_BYTES], 0)?;

        Ok(Self {
            file,
            path,
            process: process.map(Process::of),
            is_ended_by_main_thread: false,
            blockage: Blockage::default(),
            silence: Silence { lasted: Duration::ZERO, stall_timeout },
            log: BlockageLog::default(),
            looked_at: Instant::now(),
            last_sample: None,
            unsampled_from: None,
        })
    }

    fn read(&self) -> Content {
        let mut bytes = vec![0; FILE_BYTES];
        match self.file.read_at(&mut bytes, 0) {
            Ok(length) => Content::parse(&bytes[..length]),
            Err(error) => {
                tracing::debug!(%error, "cannot read what the application runs");
                Content::default()
            }
        }
    }

    /// The application has sent a claim, so its event loop runs.
    pub(crate) fn note_claim(&mut self) {
        self.blockage = Blockage::default();
        self.unsampled_from = None;
    }

    /// Reads the file if that is due. The application has owed a claim for the time `overdue`.
    pub(crate) fn look(&mut self, now: Instant, overdue: Duration) {
        if overdue < LOOK_EVERY || now < self.looked_at + LOOK_EVERY {
            return;
        }
        self.silence.lasted = overdue;

        // An application that is only busy is often a little late, and a look at its threads has a cost.
        let cores = match &mut self.process {
            Some(process) if overdue >= FIRST_SAMPLE_AFTER => process.cores.look(),
            Some(_) | None => None,
        };
        self.blockage.pass(now - std::mem::replace(&mut self.looked_at, now), cores);

        let Content { mark, sample, .. } = self.read();
        let last_number = self.last_sample.map(|(number, _)| number);
        let unsampled = self.last_sample.map_or(overdue, |(_, at)| overdue.min(now - at));
        if let Some(NumberedSample { number, sample }) = sample
            && Some(number) != last_number
        {
            self.last_sample = Some((number, now));
            self.unsampled_from = None;
            self.blockage.see(sample);
        } else if unsampled >= UNSAMPLED_AFTER {
            self.look_without_sample(mark);
        }

        if let Some(sample) = self.blockage.take_sample_to_log() {
            self.log.name(sample);
        }
    }

    fn look_without_sample(&mut self, mark: Option<Running>) {
        let Some(activity) = self.process.as_ref().and_then(|process| process.id.activity()) else { return };
        let from = *self.unsampled_from.get_or_insert(activity);

        if activity.is_led_by_other_threads_since(from) {
            // The marked step may be waiting for them: for Python's interpreter lock, or for a garbage collection.
            self.blockage.see(Sample::default());
        } else {
            self.blockage.see_unsampled(mark);
        }
    }

    /// The work to blame if the application stalls now.
    pub(crate) fn blocking_work(&self) -> Option<Culprit> {
        self.blockage.culprit(self.silence)
    }

    /// Call it at the first sign that the application may have ended, because its parent is about to reap it.
    pub(crate) fn look_at_end(&mut self) {
        self.is_ended_by_main_thread |= self.process.as_ref().is_some_and(|it| it.main_thread.has_ended_process());
    }

    /// Whether some way of ending would have a culprit.
    pub(crate) fn has_suspect(&self) -> bool {
        self.blocking_work().is_some() || self.read().mark.is_some()
    }

    /// The work to blame for the end of the application. `end` is what its unit has said.
    pub(crate) fn culprit_of_end(&self, end: Option<End>) -> Option<Culprit> {
        let Content { is_short_of_memory, mark, .. } = self.read();
        let ending = Ending { end, is_by_main_thread: self.is_ended_by_main_thread, is_short_of_memory, mark };
        self.blockage.culprit_of_end(self.silence, &ending)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // As a rule, the application has removed it.
        drop(fs::remove_file(&self.path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c10_only_a_mark_that_is_set_and_whole_counts() {
        let mark = r#"{"run":7,"kind":"room","key":"a","name":"edit","work":"method"}"#;
        let key_of = |text: String| Content::parse(text.as_bytes()).mark.map(|it| it.key.to_string());

        assert_eq!(key_of(format!("\0+{mark}\nthe rest of a longer one\n")), Some("a".to_owned()));
        assert_eq!(key_of(format!("\0-{mark}\n")), None);
        assert_eq!(key_of(format!("\0+{}\n", &mark[..30])), None);
        assert_eq!(key_of(String::new()), None);
    }
}
