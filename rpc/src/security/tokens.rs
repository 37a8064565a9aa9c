//! Token files, and the headers that carry tokens.
//!
//! A file has one token in each line. A process accepts all of them, and sends the first.

use super::files::Watched;
use super::{Error, SecuritySettings};
use base64::prelude::{BASE64_STANDARD, Engine};
use leasehold_credentials::{Content, File};
use ring::digest::{Digest, SHA256, digest};
use ring::hmac;
use subtle::{Choice, ConstantTimeEq};
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue};

/// The most tokens in one file. The token of each call is compared with all of them.
const MAX_TOKENS: usize = 256;
/// The most bytes of one token.
const MAX_LENGTH: usize = 1024;
/// The fewest bytes of one token. A shorter line is a token that can be guessed, or stray text such as a Markdown fence.
const MIN_LENGTH: usize = 16;
/// Bytes of a fingerprint: enough to tell tokens apart.
const FINGERPRINT: usize = 9;
const BEARER: &[u8] = b"Bearer ";
static JOIN_HEADER: HeaderName = HeaderName::from_static("leasehold-join-token");
pub(super) static ADMIN_HEADER: HeaderName = HeaderName::from_static("leasehold-admin-token");

/// What a token is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenKind {
    /// Being a member of the cluster. Sent as `leasehold-join-token: TOKEN`.
    Join,
    /// Changing the cluster. Sent as `authorization: Bearer TOKEN`, or as `leasehold-admin-token: TOKEN`. If a request
    /// has both, only the second counts.
    Admin,
    /// Calling through a gateway. Sent as `authorization: Bearer TOKEN`.
    Caller,
}

impl TokenKind {
    pub(super) const ALL: [Self; 3] = [Self::Join, Self::Admin, Self::Caller];

    /// The configuration key that names its file.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Join => "cluster.join_token_file",
            Self::Admin => "admin.token_file",
            Self::Caller => "route.token_file",
        }
    }

    /// The token of this kind in a request, if it has one.
    #[must_use]
    pub fn find(self, headers: &HeaderMap) -> Option<&[u8]> {
        // The admin token has a header of its own, because a proxy in front of the status page may use `authorization`.
        if self == Self::Admin
            && let Some(token) = headers.get(&ADMIN_HEADER)
        {
            return Some(token.as_bytes());
        }

        let value = headers.get(self.header())?.as_bytes();
        if self == Self::Join {
            return Some(value);
        }
        let (scheme, token) = value.split_at_checked(BEARER.len())?;
        scheme.eq_ignore_ascii_case(BEARER).then(|| token.trim_ascii())
    }

    pub(super) fn header(self) -> HeaderName {
        if self == Self::Join { JOIN_HEADER.clone() } else { AUTHORIZATION }
    }

    pub(super) fn file(self, settings: &SecuritySettings) -> Option<File> {
        let path = match self {
            Self::Join => &settings.join_token_file,
            Self::Admin => &settings.admin_token_file,
            Self::Caller => &settings.caller_token_file,
        };
        path.as_ref().map(|path| File::new(self.key(), path))
    }
}

/// The tokens of one file. It has no `Debug`, so it cannot be logged.
pub(super) struct Tokens {
    /// The digest of each token. Digests all have one length, so comparing them does not reveal a token's length.
    pub(super) digests: Vec<Digest>,
    first: HeaderValue,
    first_as_bearer: HeaderValue,
}

impl Tokens {
    pub(super) fn watch(file: File) -> Result<Watched<Self>, Error> {
        Watched::new(vec![file], Box::new(|contents| Ok(Self::parse(&contents[0])?)))
    }

    fn parse(Content { file, text }: &Content) -> Result<Self, leasehold_credentials::Error> {
        let mut tokens = Vec::new();
        let lines = text.lines().flat_map(|line| line.split('\r'));
        for (line, number) in lines.map(|line| line.trim_ascii().as_bytes()).zip(1..) {
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            if !is_token(line) {
                return Err(file.error(format_args!(
                    "has no valid token in line {number}; expected {MIN_LENGTH} to {MAX_LENGTH} ASCII characters without \
                     spaces. Remove that line, or make a token with `shard-manager token FILE`"
                )));
            }
            tokens.push(line);
        }

        if !(1..=MAX_TOKENS).contains(&tokens.len()) {
            return Err(file.error(format_args!("has {} tokens; expected 1 to {MAX_TOKENS}", tokens.len())));
        }

        let header = |prefix: &[u8]| {
            let mut value = HeaderValue::from_bytes(&[prefix, tokens[0]].concat()).expect("visible ASCII");
            value.set_sensitive(true);
            value
        };
        Ok(Self {
            digests: tokens.iter().map(|token| digest(&SHA256, token)).collect(),
            first: header(b""),
            first_as_bearer: header(BEARER),
        })
    }

    /// Compares `token` with every token, so that the time taken does not reveal which one matched.
    pub(super) fn contains(&self, token: &[u8]) -> bool {
        let given = digest(&SHA256, token);
        self.digests.iter().fold(Choice::from(0), |found, known| found | known.as_ref().ct_eq(given.as_ref())).into()
    }

    /// A short hash of each token. The same token has another fingerprint under another `salt`.
    pub(super) fn fingerprints(&self, salt: &str) -> Vec<String> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, salt.as_bytes());
        let fingerprint =
            |digest: &Digest| BASE64_STANDARD.encode(&hmac::sign(&key, digest.as_ref()).as_ref()[..FINGERPRINT]);
        self.digests.iter().map(fingerprint).collect()
    }

    pub(super) fn header_value(&self, kind: TokenKind) -> HeaderValue {
        if kind == TokenKind::Join { self.first.clone() } else { self.first_as_bearer.clone() }
    }
}

fn is_token(line: &[u8]) -> bool {
    let is_fence = line.starts_with(b"```");
    (MIN_LENGTH..=MAX_LENGTH).contains(&line.len()) && line.iter().all(u8::is_ascii_graphic) && !is_fence
}
