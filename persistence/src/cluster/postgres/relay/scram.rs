//! The client's messages of SCRAM-SHA-256 (RFC 5802, RFC 7677). Nothing here does I/O.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use ring::hmac::{self, HMAC_SHA256, Key};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use std::num::NonZeroU32;

/// Bounds the work that a server can ask for. PostgreSQL's default is 4,096.
const MAX_ITERATIONS: u32 = 10_000_000;

/// One login, before the server's challenge.
pub(super) struct Scram {
    /// Random, and without a comma.
    pub nonce: String,
    /// The hash of the certificate that the login is bound to.
    pub bound_to: Option<Vec<u8>>,
}

/// What the server must sign to prove that it knows the password.
pub(super) struct ServerProof {
    key: Key,
    transcript: String,
}

impl Scram {
    const fn header(&self) -> &'static str {
        if self.bound_to.is_some() { "p=tls-server-end-point,," } else { "n,," }
    }

    /// Names no user: PostgreSQL takes that of the startup message.
    pub fn first(&self) -> String {
        format!("{}n=,r={}", self.header(), self.nonce)
    }

    /// The answer to `challenge`, or `None` if that is invalid. Takes milliseconds of CPU.
    pub fn answer(&self, challenge: &[u8], password: &str) -> Option<(String, ServerProof)> {
        let challenge = str::from_utf8(challenge).ok()?;
        let mut fields = challenge.split(',');
        let mut field = |name| fields.next()?.strip_prefix(name);
        let nonce = field("r=").filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = BASE64.decode(field("s=")?).ok()?;
        let iterations = field("i=")?.parse::<NonZeroU32>().ok().filter(|it| it.get() <= MAX_ITERATIONS)?;
        // PostgreSQL takes a password that cannot be normalized as it is.
        let password = stringprep::saslprep(password).unwrap_or(password.into());
        let mut salted = [0; SHA256_OUTPUT_LEN];
        pbkdf2::derive(PBKDF2_HMAC_SHA256, iterations, &salt, password.as_bytes(), &mut salted);

        let channel = BASE64.encode([self.header().as_bytes(), self.bound_to.as_deref().unwrap_or_default()].concat());
        let answer = format!("c={channel},r={nonce}");
        let transcript = format!("n=,r={},{challenge},{answer}", self.nonce);
        let sign = |key: &[u8], text: &str| hmac::sign(&Key::new(HMAC_SHA256, key), text.as_bytes());
        let client_key = sign(&salted, "Client Key");
        let signature = sign(digest(&SHA256, client_key.as_ref()).as_ref(), &transcript);
        let proof: Vec<u8> = client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let key = Key::new(HMAC_SHA256, sign(&salted, "Server Key").as_ref());
        Some((format!("{answer},p={}", BASE64.encode(proof)), ServerProof { key, transcript }))
    }
}

impl ServerProof {
    /// Whether the server's last message has the right signature.
    pub fn is_in(&self, message: &[u8]) -> bool {
        let signature = message.strip_prefix(b"v=").and_then(|text| BASE64.decode(text).ok());
        signature.is_some_and(|it| hmac::verify(&self.key, self.transcript.as_bytes(), &it).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_challenge_with_another_nonce_or_unbounded_work_gets_no_answer() {
        let scram = Scram { nonce: "own".to_owned(), bound_to: None };
        assert!(scram.answer(b"r=own1,s=AAAA,i=1", "secret").is_some());
        for challenge in ["r=other,s=AAAA,i=1", "r=own1,s=AAAA,i=0", "r=own1,s=AAAA,i=10000001", "r=own1,s=!,i=1", ""] {
            assert!(scram.answer(challenge.as_bytes(), "secret").is_none(), "{challenge}");
        }
    }
}
