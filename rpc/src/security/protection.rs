//! The file through which a unit (`shard-manager up`) protects its manager, its gateway and its application.
//!
//! The unit derives the content from the cluster's secret, and writes it beside its token files. Each part reloads it as
//! it does those. [`super::proof`] and [`super::derived`] use it.

use super::Error;
use super::files::Watched;
use super::tls;
use leasehold_credentials::{Content, File, Identity};
use ring::hmac;
use rustls::ServerConfig;
use rustls::sign::SingleCertAndKey;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

/// The content of the file, as JSON. It has no `Debug`, so it cannot be logged.
#[derive(Serialize, Deserialize)]
pub struct ProtectionFile {
    /// Whether a unit of 0.1.7 is live. Requests then need no proof, and tokens no TLS.
    pub is_waived: bool,
    /// The keys of proofs. A gateway uses the first, and an application accepts all.
    pub proof_keys: Vec<String>,
    /// What listeners show to clients that are not ours. `None` turns derived TLS off, because the operator has
    /// configured TLS.
    pub certificate: Option<Certificate>,
}

/// A certificate and its private key, in PEM.
#[derive(Serialize, Deserialize)]
#[allow(missing_docs, reason = "the type says it")]
pub struct Certificate {
    pub chain: String,
    pub key: String,
}

/// A [`ProtectionFile`] that is ready for use.
pub(super) struct Protection {
    pub(super) is_waived: bool,
    /// The keys of proofs as text, and prepared.
    pub(super) proof_keys: Vec<(String, hmac::Key)>,
    /// The listeners' configuration for [`ProtectionFile::certificate`].
    pub(super) server: Option<Arc<ServerConfig>>,
}

impl Protection {
    pub(super) fn watch(path: &Path) -> Result<Watched<Self>, Error> {
        Watched::new(vec![File::new("protection_file", path)], Box::new(|contents| Self::parse(&contents[0])))
    }

    fn parse(Content { file, text }: &Content) -> Result<Self, Error> {
        // The parser's error is left out, because it may quote a key.
        let read: ProtectionFile =
            serde_json::from_str(text).map_err(|_| file.error("is not as `shard-manager up` writes it"))?;

        let mut server = None;
        if let Some(Certificate { chain, key }) = read.certificate {
            let content = |text| Content { file: file.clone(), text };
            let identity = Identity::parse(&content(chain), &content(key))?;
            server = Some(tls::server(Arc::new(SingleCertAndKey::from(identity.certified)), None)?);
        }

        let prepare = |text: String| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, text.as_bytes());
            (text, key)
        };
        Ok(Self { is_waived: read.is_waived, proof_keys: read.proof_keys.into_iter().map(prepare).collect(), server })
    }

    pub(super) const fn derives_tls(&self) -> bool {
        self.server.is_some()
    }
}
