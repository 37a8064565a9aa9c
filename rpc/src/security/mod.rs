//! TLS and tokens. `docs/security.md` describes them for operators.
//!
//! A [`Security`] holds the credentials of one process and reloads them when their files change. Clients use it through
//! [`Dialer::secured`](crate::channel::Dialer::secured). [`rules`] says who may call each route.

pub(crate) mod client;
mod denied;
mod files;
pub mod peer;
mod report;
pub mod rules;
mod tls;
mod tokens;

pub use denied::Denied;
pub use leasehold_model::security::SecuritySettings;
pub use report::{InsecureCaller, SecurityStatus, security_status};
pub use tokens::TokenKind;

use files::{File, Watched};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tls::Tls;
use tokens::Tokens;
use tonic::codegen::http::{HeaderMap, HeaderValue};

/// How often the files are read again.
const RELOAD_EVERY: Duration = Duration::from_secs(1);

/// A setting that cannot be used. The text never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct Error {
    key: &'static str,
    why: String,
}

impl Error {
    fn new(key: &'static str, why: impl std::fmt::Display) -> Self {
        Self { key, why: why.to_string() }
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
    /// Names the setting whose file is unreadable or invalid, or that needs another setting.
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
        });
        // A thread of its own, so that a slow file system never delays a renewal.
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
        self.0.tls.iter().for_each(Watched::reload);
        TokenKind::ALL.into_iter().filter_map(|kind| self.tokens(kind)).for_each(Watched::reload);
    }

    /// What to warn of at the start: secret files that every user can read, and short tokens.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let settings = self.settings();
        let secrets = TokenKind::ALL.into_iter().filter_map(|kind| kind.file(settings));
        let secrets = secrets.chain(File::named(tls::KEY_FILE, settings.key_file.as_deref()));
        let short = TokenKind::ALL.into_iter().filter_map(|kind| self.tokens(kind)?.current().warning(kind));
        secrets.filter_map(|file| file.permission_warning()).chain(short).collect()
    }

    /// The current configuration for listeners. `None` without a certificate.
    #[must_use]
    pub fn server_tls(&self) -> Option<Arc<rustls::ServerConfig>> {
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

    /// Adds the join token to a request for another member, if there is one.
    pub fn present_join_token(&self, headers: &mut HeaderMap) {
        headers.extend(self.presented(TokenKind::Join).map(|token| (Some(TokenKind::Join.header()), token)));
    }

    /// Removes the cluster's credentials from a request that is passed on. `Authorization` stays unless callers need a token.
    pub fn remove_credentials(&self, headers: &mut HeaderMap) {
        headers.remove(peer::HEADER);
        headers.remove(TokenKind::Join.header());
        if self.has(TokenKind::Caller) {
            headers.remove(TokenKind::Caller.header());
        }
    }

    /// The header value that presents the first token of this kind.
    fn presented(&self, kind: TokenKind) -> Option<HeaderValue> {
        Some(self.tokens(kind)?.current().header_value(kind))
    }

    fn tokens(&self, kind: TokenKind) -> Option<&Watched<Tokens>> {
        match kind {
            TokenKind::Join => self.0.join.as_ref(),
            TokenKind::Admin => self.0.admin.as_ref(),
            TokenKind::Caller => self.0.caller.as_ref(),
        }
    }
}

fn keep_reloading(credentials: &Weak<Credentials>) {
    loop {
        std::thread::sleep(RELOAD_EVERY);
        let Some(credentials) = credentials.upgrade() else { return };
        Security(credentials).reload();
    }
}
