//! Which servers a URL trusts.
//!
//! Operators try a URL with `psql`, so a server that `psql` refuses must be refused here too. [`Policy`] reads the URL,
//! the variables and the default files as libpq does, and [`Verifier`] judges a server's certificate by it.
//!
//! Three rules differ from libpq's. The system's authorities are trusted in addition to those in the root file
//! (`sslrootcert`), but only if the server's certificate names the host. An intermediate authority in the root file is
//! trusted without its root. And a server whose certificate is refused is not tried again without TLS.
//!
//! A *root* is a trusted certificate that is its own issuer. A *path* leads from the server's certificate to an
//! *anchor*, which is a root or such an intermediate authority.

mod names;
mod path;
mod policy;
mod refusal;
mod revocation;
mod verifier;
mod x509;

pub(super) use policy::{ClientFiles, Encryption, Policy, Version};
pub(super) use refusal::explain;
pub(super) use verifier::Verifier;
