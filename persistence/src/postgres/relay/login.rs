//! The start of a session. The relay answers SCRAM itself, and leaves other methods to the driver.

use super::binding::{ChannelBinding, certificate_hash};
use super::message::{ERROR, Message, read_body, write};
use super::{Relay, Stream};
use postgres_protocol::authentication::sasl::{self, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256};
use sqlx::{Error, Result};

/// The longest message of a login, in bytes.
const MAX_MESSAGE: u32 = 64 << 10;
/// The kinds of messages.
const AUTHENTICATION: u8 = b'R';
const PASSWORD: u8 = b'p';
/// The steps of an authentication.
const ACCEPTED: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

impl Message {
    /// The message's data, if it is this `step` of the authentication.
    fn step(&self, step: u32) -> Option<&[u8]> {
        if self.kind != AUTHENTICATION {
            return None;
        }
        self.body.strip_prefix(&step.to_be_bytes())
    }

    /// The method that this request asks for, as `require_auth` names it.
    fn method(&self) -> &'static str {
        let known = [(ACCEPTED, "none"), (CLEARTEXT, "password"), (MD5, "md5"), (SASL, "scram-sha-256")];
        known.into_iter().find(|(step, _)| self.step(*step).is_some()).map_or("unknown", |(_, name)| name)
    }

    /// Passes the server's error on to the driver. It fails for any other message, which would skip a step of the
    /// login.
    async fn pass_error(&self, client: &mut impl Stream) -> Result<()> {
        if self.kind != ERROR {
            return Err(Error::Protocol("the server skipped a step of the login".to_owned()));
        }
        Ok(write(client, &[ERROR], &self.body).await?)
    }
}

/// Carries out the login. When it returns, all further bytes can be passed on as they are.
///
/// With `channel_binding=require`, the driver sees nothing but an error until the server has proved itself. So a false
/// server cannot ask the driver for the password.
pub(super) async fn run(
    relay: &Relay,
    certificate: Option<&[u8]>,
    client: &mut impl Stream,
    server: &mut impl Stream,
) -> Result<()> {
    let startup = read_body(client, MAX_MESSAGE).await?;
    write(server, &[], &startup).await?;
    let request = Message::read(server, MAX_MESSAGE).await?;
    if request.kind == ERROR {
        return request.pass_error(client).await;
    }
    if let Some(methods) = &relay.methods {
        methods.check(request.method())?;
    }

    let mechanisms = request.step(SASL).unwrap_or_default();
    let offers = |name: &str| mechanisms.split(|byte| *byte == 0).any(|it| it == name.as_bytes());
    let hash = match certificate {
        None => Err("the connection has no TLS"),
        Some(_) if !offers(SCRAM_SHA_256_PLUS) => {
            Err("the server does not offer it; it needs scram-sha-256 in pg_hba.conf")
        }
        Some(it) => certificate_hash(it).ok_or("the server's certificate is not signed with RSA (PKCS #1) or ECDSA"),
    };
    let unmet = |why| Error::Configuration(format!("channel_binding=require, but {why}").into());
    let bound_to = match relay.binding {
        ChannelBinding::Disable => None,
        ChannelBinding::Prefer => hash.ok(),
        ChannelBinding::Require => Some(hash.map_err(unmet)?),
    };

    let (mechanism, binding) = match bound_to {
        Some(hash) => (SCRAM_SHA_256_PLUS, sasl::ChannelBinding::tls_server_end_point(hash)),
        None if !offers(SCRAM_SHA_256) => return leave_to_driver(&request, client, server).await,
        // This tells the server that we could have bound the channel. If the server did offer channel binding, and a
        // third party has removed the offer, the server then refuses the login.
        None if relay.binding == ChannelBinding::Prefer && certificate.is_some() && !offers(SCRAM_SHA_256_PLUS) => {
            (SCRAM_SHA_256, sasl::ChannelBinding::unrequested())
        }
        None => (SCRAM_SHA_256, sasl::ChannelBinding::unsupported()),
    };
    match exchange(&relay.password, mechanism, binding, server).await? {
        Some(error) => error.pass_error(client).await,
        None => pass_verdict(client, server).await,
    }
}

/// Lets the driver answer a request for another method than SCRAM.
async fn leave_to_driver(request: &Message, client: &mut impl Stream, server: &mut impl Stream) -> Result<()> {
    write(client, &[request.kind], &request.body).await?;
    if request.step(CLEARTEXT).is_none() && request.step(MD5).is_none() {
        return Ok(());
    }

    let answer = Message::read(client, MAX_MESSAGE).await?;
    write(server, &[answer.kind], &answer.body).await?;
    pass_verdict(client, server).await
}

/// Passes on the server's acceptance or its error. If the server asks for authentication a second time, the login fails
/// here. The driver would answer such a request whatever its method, and so bypass our checks.
async fn pass_verdict(client: &mut impl Stream, server: &mut impl Stream) -> Result<()> {
    let verdict = Message::read(server, MAX_MESSAGE).await?;
    if verdict.step(ACCEPTED).is_none() {
        return verdict.pass_error(client).await;
    }
    Ok(write(client, &[verdict.kind], &verdict.body).await?)
}

/// Runs the SCRAM exchange. If the server sends another message instead of a step, such as an error, it returns that.
async fn exchange(
    password: &str,
    mechanism: &str,
    binding: sasl::ChannelBinding,
    server: &mut impl Stream,
) -> Result<Option<Message>> {
    let mut scram = ScramSha256::new(password.as_bytes(), binding);
    let first = [mechanism.as_bytes(), &[0], &(scram.message().len() as u32).to_be_bytes(), scram.message()].concat();
    write(server, &[PASSWORD], &first).await?;
    let message = Message::read(server, MAX_MESSAGE).await?;
    let Some(challenge) = message.step(SASL_CONTINUE).map(<[u8]>::to_vec) else {
        return Ok(Some(message));
    };

    // Hashing the password takes milliseconds of CPU.
    let updated = tokio::task::spawn_blocking(move || scram.update(&challenge).map(|()| scram)).await;
    let invalid = |why| Error::Protocol(format!("the server's SCRAM challenge is invalid: {why}"));
    let mut scram = updated.map_err(std::io::Error::from)?.map_err(invalid)?;
    write(server, &[PASSWORD], scram.message()).await?;

    let unproved = |why| Error::Protocol(format!("the server did not prove that it knows the password: {why}"));
    let message = Message::read(server, MAX_MESSAGE).await?;
    match message.step(SASL_FINAL) {
        Some(last) => scram.finish(last).map(|()| None).map_err(unproved),
        None => Ok(Some(message)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::duplex;

    #[tokio::test]
    async fn a_server_that_does_not_prove_that_it_knows_the_password_is_refused() {
        let (challenge, accepted) = ((SASL_CONTINUE, "r=NONCE1,s=AAAA,i=1"), (0, ""));
        for (script, why) in [
            (vec![accepted], "skipped a step"),
            (vec![challenge, accepted], "skipped a step"),
            (vec![challenge, (SASL_FINAL, "v=AAAA")], "did not prove"),
        ] {
            let ((mut client, _driver), (mut server, mut mock)) = (duplex(1024), duplex(1024));
            let answer = async {
                let first = String::from_utf8(Message::read(&mut mock, MAX_MESSAGE).await.unwrap().body).unwrap();
                for (step, data) in script {
                    let data = data.replace("NONCE", first.split_once(",r=").unwrap().1);
                    write(&mut mock, &[AUTHENTICATION], &[&step.to_be_bytes(), data.as_bytes()].concat())
                        .await
                        .unwrap();
                }
            };
            let login = async {
                let binding = sasl::ChannelBinding::tls_server_end_point(vec![1]);
                let other = exchange("secret", SCRAM_SHA_256_PLUS, binding, &mut server).await?;
                other.unwrap().pass_error(&mut client).await
            };
            let error = tokio::join!(login, answer).0.unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
    }
}
