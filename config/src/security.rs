//! The keys for TLS and tokens, which servers and client commands share.

use crate::error::ConfigError;
use crate::key::{Default, Key};
use crate::keys::key;
use crate::kind::Kind;
use crate::layers::Layers;
use crate::reader::Reader;
use crate::source::Sources;
use leasehold_model::security::SecuritySettings;
use std::path::PathBuf;

key!(
    JOIN_TOKEN_FILE,
    "cluster.join_token_file",
    Kind::File,
    unset "members need no token, so only loopback is served" e.g. "/etc/leasehold/join.token",
    "The tokens of the cluster's members, one on each line. Any of them is accepted, and the first is sent."
);
key!(
    ADMIN_TOKEN_FILE,
    "admin.token_file",
    Kind::File,
    unset "any member may change the cluster" e.g. "/etc/leasehold/admin.token",
    "The tokens that allow changes such as a drain, one on each line. Commands send the first."
);
key!(
    CALLER_TOKEN_FILE,
    "route.token_file",
    Kind::File,
    unset "callers need no token, and beyond loopback the gateway only forwards" e.g. "/etc/leasehold/caller.token",
    "The bearer tokens of the gateway's callers, one on each line. Commands with --gateway send the first."
);
key!(
    CERT_FILE,
    "tls.cert_file",
    Kind::File,
    unset "the listeners do not use TLS" e.g. "/etc/leasehold/certs/node.pem",
    "This process's certificate chain in PEM, for both listeners and as a client. It is read again when it changes."
);
key!(
    KEY_FILE,
    "tls.key_file",
    Kind::File,
    unset "the listeners do not use TLS" e.g. "/etc/leasehold/certs/node.key",
    "The private key of tls.cert_file, in PEM."
);
key!(
    CA_FILE,
    "tls.ca_file",
    Kind::File,
    unset "other processes are dialled without TLS" e.g. "/etc/leasehold/certs/ca.pem",
    "The certificate authorities that sign the other processes' and the clients' certificates, in PEM."
);
key!(
    CLIENT_AUTH,
    "tls.client_auth",
    Kind::OneOf(&["none", "required"]),
    "none",
    "Whether clients must show a certificate that tls.ca_file signed. Health probes never need one."
);
key!(
    SERVER_NAME,
    "tls.server_name",
    Kind::Name,
    unset "the host name that is dialled" e.g. "leasehold.internal",
    "The name that the other processes' certificates must have."
);
key!(
    TRANSITION,
    "security.transition",
    Kind::OneOf(&["false", "true"]),
    "false",
    "Also accept peers without TLS or tokens, while a running cluster gets them. Nothing is protected until it is off."
);

static KEYS: &[&Key] = &[
    &JOIN_TOKEN_FILE,
    &ADMIN_TOKEN_FILE,
    &CALLER_TOKEN_FILE,
    &CERT_FILE,
    &KEY_FILE,
    &CA_FILE,
    &CLIENT_AUTH,
    &SERVER_NAME,
    &TRANSITION,
];

/// Reads the security keys among `known`. The code that loads the files checks that they fit together.
pub(crate) fn read(reader: &mut Reader, known: &[&'static Key]) -> SecuritySettings {
    let mut text = |key: &'static Key| {
        let text = reader.optional(key, |text| (!text.contains(char::is_control)).then(|| text.to_owned()));
        if let Default::Unset { then, .. } = key.default
            && known.contains(&key)
        {
            reader.show_unset(key, "", format!("unset: {then}"));
        }
        text
    };

    let mut settings = SecuritySettings::default();
    settings.join_token_file = text(&JOIN_TOKEN_FILE).map(PathBuf::from);
    settings.admin_token_file = text(&ADMIN_TOKEN_FILE).map(PathBuf::from);
    settings.caller_token_file = text(&CALLER_TOKEN_FILE).map(PathBuf::from);
    settings.cert_file = text(&CERT_FILE).map(PathBuf::from);
    settings.key_file = text(&KEY_FILE).map(PathBuf::from);
    settings.ca_file = text(&CA_FILE).map(PathBuf::from);
    settings.server_name = text(&SERVER_NAME);
    settings.require_client_cert = reader.value(&CLIENT_AUTH, |text| match text {
        "none" => Some(false),
        "required" => Some(true),
        _ => None,
    });
    settings.transition = reader.value(&TRANSITION, |text| text.parse().ok());
    settings
}

/// The security settings for a client command of `binary`. `sources` may be the configuration of any process.
///
/// # Errors
/// The sources have a problem, and set at least one security key. If they set none, their problems are ignored.
pub fn find_security(binary: &'static str, sources: &Sources) -> Result<SecuritySettings, ConfigError> {
    let mut reader = Reader::new(Layers::of_any_command(binary, KEYS, sources));
    let settings = read(&mut reader, KEYS);
    if reader.problems.is_empty() || !KEYS.iter().any(|key| reader.is_set(key)) {
        return Ok(settings);
    }
    Err(ConfigError { problems: reader.problems })
}
