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
    let flag = format!("--ddl {}", file.display());
    let script = read(file).map_err(|failure| failure.about(&flag))?;

    run_ddl(store, &script, RUN_WITHIN).await.map_err(|error| match error {
        Error::Invalid(why) => Failure::new(Exit::BadConfiguration, why).about(&flag),
        Error::Unavailable(why) | Error::Unknown(why) => Failure::new(Exit::NobodyAnswers, why).about(&flag),
    })
}

fn read(file: &Path) -> Result<String, Failure> {
    let refusal = |why: String| Failure::new(Exit::Usage, why);

    let mut bytes = Vec::new();
    let reading = File::open(file).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    reading.map_err(|error| refusal(format!("cannot be read: {error}")))?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(refusal(format!("is larger than {MAX_BYTES} bytes")));
    }
    decode(&bytes).map_err(|error| refusal(format!("line {} {error}", error.line)))
}
