//! `shard-manager tls` and `shard-manager token`: write the certificates and tokens that a new cluster needs.

use super::{Exit, Failure, number, say};
use crate::certificates::{Authority, CA, files, random_token, valid_for, write_private};
use std::path::PathBuf;

/// What `tls` makes.
#[derive(Debug, clap::Subcommand)]
pub(super) enum TlsCommand {
    /// Make a certificate authority: ca.pem and ca.key
    Ca {
        /// The folder to write to
        #[arg(long, value_name = "FOLDER", default_value = "certs")]
        dir: PathBuf,
        /// How long it is valid
        #[arg(long, default_value_t = 3650, value_parser = number::<u16>(1, 36_500))]
        days: u16,
        #[command(flatten)]
        existing: Existing,
    },
    /// Make a certificate that the authority signs: NAME.pem and NAME.key
    Cert {
        /// Whose it is; audit lines show this name
        name: String,
        /// The DNS names and IP addresses that it serves; none for a client
        #[arg(value_name = "HOST")]
        hosts: Vec<String>,
        /// The authority's folder, which is also written to
        #[arg(long, value_name = "FOLDER", default_value = "certs")]
        dir: PathBuf,
        /// How long it is valid
        #[arg(long, default_value_t = 365, value_parser = number::<u16>(1, 36_500))]
        days: u16,
        #[command(flatten)]
        existing: Existing,
    },
}

/// Arguments of `token`.
#[derive(Debug, clap::Args)]
pub(super) struct TokenArgs {
    /// The file to write
    file: PathBuf,
    #[command(flatten)]
    existing: Existing,
}

/// What to do about files that exist.
#[derive(Debug, clap::Args)]
pub(super) struct Existing {
    /// Replace existing files
    #[arg(long)]
    force: bool,
    /// Keep existing files, and succeed
    #[arg(long, conflicts_with = "force")]
    if_missing: bool,
}

impl Existing {
    fn write<T>(&self, files: &[PathBuf], write: impl FnOnce() -> Result<T, Failure>) -> Result<Exit, Failure> {
        let names = files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(" and ");
        if self.if_missing && files.iter().all(|file| file.exists()) {
            say(&format!("kept {names}"))?;
            return Ok(Exit::Fine);
        }
        if !self.force
            && let Some(file) = files.iter().find(|file| file.exists())
        {
            return Err(Failure::new(Exit::Failed, format!("{} exists; --force replaces it", file.display())));
        }

        write()?;
        say(&format!("wrote {names}"))?;
        Ok(Exit::Fine)
    }
}

pub(super) fn tls(command: TlsCommand) -> Result<Exit, Failure> {
    match command {
        TlsCommand::Ca { dir, days, existing } => {
            existing.write(&files(&dir, CA), || Authority::create(&dir, valid_for(days)))
        }
        TlsCommand::Cert { name, hosts, dir, days, existing } => {
            let hosts: Vec<_> = hosts.iter().map(String::as_str).collect();
            existing.write(&files(&dir, &name), || Authority::open(&dir)?.issue(&name, &hosts, valid_for(days)))
        }
    }
}

pub(super) fn token(TokenArgs { file, existing }: &TokenArgs) -> Result<Exit, Failure> {
    existing.write(std::slice::from_ref(file), || write_private(file, &(random_token() + "\n")))
}
