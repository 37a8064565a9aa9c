//! The runtime of both binaries: actors on the main thread, network and stores on worker threads.

use crate::cli::{Exit, Failure, finish};
use crate::serve::GRACE;
use crate::{log_queue, open_files};
use std::future::Future;
use std::io;
use std::process::{self, ExitCode};
use std::thread;
use tokio::runtime::{Builder, Handle};

/// Runs `command` on the main thread, in an actix system over a multi-thread tokio runtime. Prints why it failed, if it
/// did.
pub fn run(command: impl Future<Output = Result<Exit, Failure>>) -> ExitCode {
    open_files::raise_limit();
    let runtime = Builder::new_multi_thread().enable_all().thread_name("leasehold-worker").build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            return finish(Err(Failure::new(Exit::Failed, format!("cannot start worker threads: {error}")))).into();
        }
    };

    let system = actix_rt::System::with_tokio_rt(|| runtime);
    let exit = finish(system.block_on(command));

    // Dropping the runtime waits for its file system calls, which never return on a mount that hangs. This thread then
    // ends the process.
    let watchdog = thread::Builder::new().name("leasehold-end".to_owned()).spawn(move || {
        thread::sleep(GRACE);
        process::exit(exit.code().into());
    });
    drop(system);
    drop(watchdog);

    log_queue::flush();
    exit.into()
}

/// Starts a runtime on a new thread called `name`, which runs until `end`. Other work of the process cannot delay it.
///
/// # Errors
/// The operating system cannot start the thread.
pub fn on_own_thread(name: &str, end: impl Future<Output = ()> + Send + 'static) -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    thread::Builder::new().name(name.to_owned()).spawn(move || runtime.block_on(end))?;
    Ok(handle)
}
