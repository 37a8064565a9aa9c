//! What libpq reads besides the URL. It is copied once, so that the code which interprets it does no I/O.

use super::service_file::{self, Section};
use std::collections::BTreeMap;
use std::env;

/// The files that libpq looks for in `~/.postgresql`.
const DEFAULT_FILES: [&str; 4] = ["root.crt", "root.crl", "postgresql.crt", "postgresql.key"];

/// A copy of the variables and files that supply defaults for a URL. It has no `Debug`, because a variable may hold a
/// password.
#[derive(Default)]
pub(super) struct Environment {
    /// The environment variables whose names begin with `PG`.
    pub variables: BTreeMap<String, String>,
    /// The parameters of the service that `PGSERVICE` names.
    pub service: Section,
    /// The path of each default file that exists, by its name.
    pub default_files: BTreeMap<String, String>,
}

impl Environment {
    /// Reads the present environment of this process.
    pub fn current() -> Result<Self, String> {
        let mut environment = Self::default();
        for (name, value) in env::vars_os() {
            if let Some(name) = name.to_str().filter(|name| name.starts_with("PG")) {
                environment.variables.insert(name.to_owned(), value.to_string_lossy().into_owned());
            }
        }

        environment.service = service_file::read(&environment.variables)?;

        let Some(home) = env::home_dir() else { return Ok(environment) };
        for name in DEFAULT_FILES {
            let path = home.join(".postgresql").join(name);
            if path.exists() {
                environment.default_files.insert(name.to_owned(), path.display().to_string());
            }
        }
        Ok(environment)
    }
}
