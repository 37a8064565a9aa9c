//! Where a process finds its certificates and tokens. See `docs/deploy/security.md`.

use std::path::PathBuf;

/// The security settings of one process. The default uses no TLS and no tokens.
///
/// It holds file names, never secrets, so it is safe to log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SecuritySettings {
    /// `tls.cert_file`: the certificate chain in PEM, for listeners and as a client.
    pub cert_file: Option<PathBuf>,
    /// `tls.key_file`: the certificate's private key in PEM.
    pub key_file: Option<PathBuf>,
    /// `tls.ca_file`: the trusted certificate authorities in PEM. With it, outgoing connections use TLS.
    pub ca_file: Option<PathBuf>,
    /// `tls.client_auth = "required"`: listeners refuse clients without a certificate.
    pub require_client_cert: bool,
    /// `tls.server_name`: the name to verify in servers' certificates, instead of the dialled host.
    pub server_name: Option<String>,
    /// `cluster.join_token_file`: the tokens of the cluster's members.
    pub join_token_file: Option<PathBuf>,
    /// `admin.token_file`: the tokens that allow changes to the cluster.
    pub admin_token_file: Option<PathBuf>,
    /// `route.token_file`: the tokens of a gateway's callers.
    pub caller_token_file: Option<PathBuf>,
    /// `security.transition`: whether peers without TLS or tokens are still accepted, while security is being switched
    /// on.
    pub transition: bool,
    /// The file in which a unit (`shard-manager up`) gives its parts the keys of proofs and of its own TLS. It is no key
    /// of the configuration.
    pub protection_file: Option<PathBuf>,
}

impl SecuritySettings {
    /// Whether anything differs from the default.
    #[must_use]
    pub fn is_set(&self) -> bool {
        *self != Self::default()
    }
}
