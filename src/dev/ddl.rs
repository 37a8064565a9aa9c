//! `dev --ddl`: makes the user's own tables in the database of objects, before the application starts.

use crate::cli::{Exit, Failure};
use leasehold_config::text::decode;
use leasehold_persistence::objects::{Error, run_ddl};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

const MAX_BYTES: u64 = 16 << 20;
const RUN_WITHIN: Duration = Duration::from_secs(60);

/// Runs the SQL in `file` on the database at `store`.
pub(crate) async fn run(file: &Path, store: &str) -> Result<(), Failure> {
    let failure = |exit, why: String| Failure::new(exit, format!("--ddl {}: {why}", file.display()));
    let script = read(file).map_err(|why| failure(Exit::Usage, why))?;

    run_ddl(store, &script, RUN_WITHIN).await.map_err(|error| match error {
        Error::Invalid(why) => failure(Exit::BadConfiguration, why),
        Error::Unavailable(why) | Error::Unknown(why) => failure(Exit::NobodyAnswers, why),
    })
}

fn read(file: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let reading = File::open(file).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    reading.map_err(|error| format!("cannot be read: {error}"))?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(format!("is larger than {MAX_BYTES} bytes"));
    }
    decode(&bytes).map_err(|error| format!("line {} {error}", error.line))
}
