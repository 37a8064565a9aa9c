//! TLS and tokens. `docs/deploy/security.md` describes them for operators.
//!
//! A [`Security`] holds the credentials of one process and reloads them when their files change. Clients use it through
//! [`Dialer::secured`](crate::channel::Dialer::secured). [`rules`] says who may call each route.
//!
//! A tool in Rust gets its credentials as the commands do. It reads the settings with `leasehold_config::load`, and
//! passes the result of `Security::load` to `Dialer::secured`. Any release may change these functions.

pub(crate) mod client;
mod denied;
mod derived;
mod files;
#[cfg(feature = "server")]
mod held;
mod own;
pub mod peer;
mod preface;
mod proof;
mod protection;
mod report;
pub mod rules;
mod tls;
mod tokens;

pub use denied::Denied;
pub use derived::{PlainTextCheck, derive_key};
#[cfg(feature = "server")]
pub use held::HeldTokens;
pub use leasehold_model::security::SecuritySettings;
pub use own::DialledBy;
pub use proof::ProofCheck;
pub use protection::{Certificate, ProtectionFile};
pub use report::{InsecureCaller, SecurityStatus, security_status};
pub use tokens::TokenKind;

use files::Watched;
use leasehold_credentials::File;
use leasehold_model::ClusterName;
use leasehold_model::poison::abort_or_recover;
use protection::Protection;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tls::Tls;
use tokens::Tokens;
use tokio::sync::Notify;
use tonic::codegen::http::{HeaderMap, HeaderValue};

/// How often the files are read again.
const RELOAD_EVERY: Duration = Duration::from_secs(1);

/// A setting that cannot be used. The text never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct Error {
    key: &'static str,
    why: String,
    certificate_refused: bool,
}

impl Error {
    pub(crate) fn new(key: &'static str, why: impl std::fmt::Display) -> Self {
        Self { key, why: why.to_string(), certificate_refused: false }
    }

    /// Whether the files are well-formed, but peers would refuse the certificate.
    #[must_use]
    pub const fn is_certificate_refused(&self) -> bool {
        self.certificate_refused
    }
}

impl From<leasehold_credentials::Error> for Error {
    fn from(error: leasehold_credentials::Error) -> Self {
        Self::new(error.key, error.why)
    }
}

/// The credentials of one process. Cheap to clone. The default has none.
#[derive(Clone, Default)]
pub struct Security(Arc<Credentials>);

#[derive(Default)]
struct Credentials {
    settings: SecuritySettings,
    tls: Option<Watched<Tls>>,
    join: Option<Watched<Tokens>>,
    admin: Option<Watched<Tokens>>,
    caller: Option<Watched<Tokens>>,
    protection: Option<Watched<Protection>>,
    /// Who connects to this process. A reloaded certificate must be acceptable to all of them.
    dialled_by: Mutex<Vec<DialledBy>>,
    /// Notified when a token file has changed.
    tokens_reloaded: Notify,
}

impl std::fmt::Debug for Security {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Security").field(self.settings()).finish()
    }
}

impl Security {
    /// Reads the files, and reads them again every second until the last clone is dropped.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or a setting needs another one that is missing. The error names the setting.
    ///
    /// This process's certificate must be valid now. Under mutual TLS, it must also be usable as a client certificate,
    /// if it was issued by an authority in `tls.ca_file`.
    pub fn load(settings: &SecuritySettings) -> Result<Self, Error> {
        if !settings.is_set() {
            return Ok(Self::default());
        }

        let tokens = |kind: TokenKind| kind.file(settings).map(Tokens::watch).transpose();
        let credentials = Arc::new(Credentials {
            settings: settings.clone(),
            tls: Tls::watch(settings)?,
            join: tokens(TokenKind::Join)?,
            admin: tokens(TokenKind::Admin)?,
            caller: tokens(TokenKind::Caller)?,
            protection: settings.protection_file.as_deref().map(Protection::watch).transpose()?,
            ..Credentials::default()
        });
        if let Some(tls) = &credentials.tls {
            tls.current().check(settings, &[])?;
        }

        // Reloading has a thread of its own, so that a slow file system never delays a renewal.
        let weak = Arc::downgrade(&credentials);
        std::thread::Builder::new()
            .name("credentials".to_owned())
            .spawn(move || keep_reloading(&weak))
            .map_err(|error| Error::new("security", format!("cannot start the reloading thread: {error}")))?;
        Ok(Self(credentials))
    }

    /// The settings that it was loaded from.
    #[must_use]
    pub fn settings(&self) -> &SecuritySettings {
        &self.0.settings
    }

    /// Reads the files again now. An invalid file is logged, and its last valid content stays in use.
    pub fn reload(&self) {
        if let Some(tls) = &self.0.tls {
            tls.reload(|new| {
                new.check(self.settings(), &self.0.dialled_by.lock().unwrap_or_else(abort_or_recover))?;
                new.check_no_worse_than(&tls.current())
            });
        }

        if let Some(protection) = &self.0.protection {
            protection.reload(|_| Ok(()));
        }

        for tokens in TokenKind::ALL.into_iter().filter_map(|kind| self.tokens(kind)) {
            if tokens.reload(|_| Ok(())) {
                self.0.tokens_reloaded.notify_waiters();
            }
        }
    }

    /// Checks that `peers` would accept this process's certificate, now and at each reload.
    ///
    /// # Errors
    /// Why they would refuse it, and the remedy.
    pub fn require(&self, peers: DialledBy) -> Result<(), Error> {
        let Some(tls) = &self.0.tls else { return Ok(()) };
        let mut all = self.0.dialled_by.lock().unwrap_or_else(abort_or_recover);
        tls.current().check(self.settings(), std::slice::from_ref(&peers))?;
        if !all.contains(&peers) {
            all.push(peers);
        }
        Ok(())
    }

    /// When the certificate in use and its authority expire, in Unix seconds, each with its setting.
    #[must_use]
    pub fn expiries(&self) -> Vec<(&'static str, u64)> {
        self.0.tls.as_ref().map(|tls| tls.current().expiries.clone()).unwrap_or_default()
    }

    /// What to warn of at the start: secret files that every user can read, and a certificate that some peers may
    /// refuse.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let settings = self.settings();
        let secrets = TokenKind::ALL.into_iter().filter_map(|kind| kind.file(settings));
        let secrets = secrets.chain(settings.key_file.as_ref().map(|path| File::new(tls::KEY_FILE, path)));
        let readable = secrets.filter(|file| file.mode().is_some_and(|mode| mode & 0o004 != 0));
        let readable = readable.map(|file| file.error("is readable by others; run chmod o-r on it").to_string());

        let doubtful_certificate = self.0.tls.as_ref().and_then(|tls| tls.current().warning());
        readable.chain(doubtful_certificate).collect()
    }

    /// The configuration of listeners for the operator's certificate, if there is one.
    fn server_tls(&self) -> Option<Arc<rustls::ServerConfig>> {
        self.0.tls.as_ref()?.current().server.clone()
    }

    /// Whether tokens of this kind are configured.
    #[must_use]
    pub fn has(&self, kind: TokenKind) -> bool {
        self.tokens(kind).is_some()
    }

    /// Whether `token` is one of the current tokens of this kind. Compares in constant time.
    #[must_use]
    pub fn accepts(&self, kind: TokenKind, token: &[u8]) -> bool {
        self.tokens(kind).is_some_and(|tokens| tokens.current().contains(token))
    }

    /// A fingerprint of each current join token. Keep the fingerprints only in the managers' store, because a weak
    /// token can be guessed from its fingerprint.
    #[must_use]
    pub fn join_token_fingerprints(&self, cluster: &ClusterName) -> Vec<String> {
        self.tokens(TokenKind::Join).map(|tokens| tokens.current().fingerprints(cluster.as_str())).unwrap_or_default()
    }

    /// Whether a request has a valid join token.
    #[must_use]
    pub fn is_member(&self, headers: &HeaderMap) -> bool {
        TokenKind::Join.find(headers).is_some_and(|token| self.accepts(TokenKind::Join, token))
    }

    /// Adds this process's join token, if it has one, to a request for another member.
    pub fn present_join_token(&self, headers: &mut HeaderMap) {
        if let Some(token) = self.presented(TokenKind::Join) {
            headers.insert(TokenKind::Join.header(), token);
        }
    }

    /// Removes the cluster's credentials from a request that is passed on to a service. `Authorization` is removed only
    /// if it carries the caller token. Otherwise it belongs to the service.
    pub fn remove_credentials(&self, headers: &mut HeaderMap) {
        headers.remove(peer::HEADER);
        headers.remove(TokenKind::Join.header());
        headers.remove(&tokens::ADMIN_HEADER);
        if self.has(TokenKind::Caller) {
            headers.remove(TokenKind::Caller.header());
        }
    }

    /// The header value that presents the first token of this kind.
    fn presented(&self, kind: TokenKind) -> Option<HeaderValue> {
        Some(self.tokens(kind)?.current().header_value(kind))
    }

    fn protection(&self) -> Option<Arc<Protection>> {
        self.0.protection.as_ref().map(Watched::current)
    }

    fn tokens(&self, kind: TokenKind) -> Option<&Watched<Tokens>> {
        match kind {
            TokenKind::Join => self.0.join.as_ref(),
            TokenKind::Admin => self.0.admin.as_ref(),
            TokenKind::Caller => self.0.caller.as_ref(),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

fn keep_reloading(credentials: &Weak<Credentials>) {
    loop {
        std::thread::sleep(RELOAD_EVERY);
        let Some(credentials) = credentials.upgrade() else { return };
        Security(credentials).reload();
    }
}
