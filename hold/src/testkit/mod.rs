//! `shard-executor testkit`: serves objects to the testkits of Python and TypeScript, with the holder's own code.
//!
//! A test must not depend on how two processes are scheduled. So this process acts only when it is asked: it reads one
//! *request* from its input, runs until all its tasks wait, and writes one *response*. Its time is paused, and passes
//! only as far as the request says. To the package, it is thus a function that returns at once.
//!
//! One process serves any number of independent *clusters*, usually one for each test. `protocol` has the fields of
//! requests and responses.

mod cluster;
mod logs;
mod protocol;
mod runtime;
mod shards;
mod steps;
#[cfg(test)]
mod tests;

use crate::protocol::{RELEASE, read};
use cluster::Cluster;
use logs::Logs;
use protocol::{Request, Response};
use std::collections::HashMap;
use std::io::{self, BufRead, Write};

/// This release, without a suffix such as `-rc.1`, which each language spells in its own way.
const RELEASE_NUMBERS: &str = concat!(
    env!("CARGO_PKG_VERSION_MAJOR"),
    ".",
    env!("CARGO_PKG_VERSION_MINOR"),
    ".",
    env!("CARGO_PKG_VERSION_PATCH")
);

/// Why a request is refused.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error("cluster: {0} is not open")]
    NotOpen(u64),
    #[error(transparent)]
    Storage(#[from] leasehold_objects_storage::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Answers each line of `input` with a line on `output`, until the input ends. It blocks the thread meanwhile.
///
/// # Errors
/// The input cannot be read, the output cannot be written, or the process has a logger already.
pub fn serve(input: impl BufRead, mut output: impl Write) -> io::Result<()> {
    let logs = Logs::collect()?;
    let mut clusters = HashMap::new();

    for line in input.split(b'\n') {
        let mut response = answer(&mut clusters, &line?)
            .unwrap_or_else(|error| Response { error: Some(error.to_string()), ..Response::default() });
        response.logs = logs.take();

        let mut text = serde_json::to_vec(&response)?;
        text.push(b'\n');
        output.write_all(&text)?;
        output.flush()?;
    }
    Ok(())
}

fn answer(clusters: &mut HashMap<u64, Cluster>, line: &[u8]) -> Result<Response, Error> {
    let request: Request = read(line).map_err(Error::Invalid)?;
    for id in &request.closed {
        clusters.remove(id);
    }

    if let Some(options) = &request.open {
        if let Some(package) = options.release.as_deref().filter(|it| *it != RELEASE_NUMBERS) {
            let why = format!("the package is {package}, and needs a shard-executor of that release, not {RELEASE}");
            return Err(Error::Invalid(why));
        }
        clusters.insert(request.cluster, Cluster::open(options)?);
    }
    clusters.get_mut(&request.cluster).ok_or(Error::NotOpen(request.cluster))?.answer(request)
}
