//! Reads and checks certificates, keys and files with secrets, for the cluster's connections and for the stores'.
//!
//! No error quotes a file's content, or a file name that may be a secret.

mod certificate;
mod fault;
mod file;
mod reread;

pub use certificate::{Authorities, Identity, Usage, expiry, revocation_lists};
pub use fault::{Fault, explain_refusal, tls_error};
pub use file::{Content, Error, File};
pub use reread::Reread;
