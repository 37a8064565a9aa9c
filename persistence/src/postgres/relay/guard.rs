//! Lets statements run only on the session that their connection has [claimed](Claim).
//!
//! The driver numbers its prepared statements from 1 on each connection. On another session, the same number may mean
//! another statement, and the same table name may mean another table. The claim has a *test*, a statement that fails on
//! any other session. The guard puts this test in front of each transaction, in the same round trip, and hides its
//! answer from the driver. If the test fails, the server skips the rest.

use super::message::{ERROR, Message, frame, write};
use super::{BUFFER, Stream};
use crate::postgres::error::{NOT_OUR_SESSION, OF_ANOTHER_SESSION};
use crate::postgres::pooler::{Claim, SHARED};
use std::io::Result;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// PostgreSQL's own limit, in bytes.
const MAX_MESSAGE: u32 = 1 << 30;
/// How long one message may take. This ends the task if the network fails in the middle of a message. The driver's
/// caller has given up long before.
const MESSAGE_WITHIN: Duration = Duration::from_secs(300);
/// How long the guard tries to end our sessions in the pooler's pool, before it sends the driver its error.
const WITHDRAW_WITHIN: Duration = Duration::from_millis(500);

/// The kinds of the driver's messages.
const QUERY: u8 = b'Q';
const PARSE: u8 = b'P';
const BIND: u8 = b'B';
const CLOSE: u8 = b'C';
/// The messages that end a request: Query, Sync, a password, and Terminate.
const ENDS_REQUEST: &[u8] = b"QSpX";
/// The server's message ReadyForQuery, which ends an answer.
const READY: u8 = b'Z';
/// The messages within the answer to the test: ParseComplete, RowDescription and DataRow.
const WITHIN_TEST: &[u8] = b"1TD";
/// The messages that end the answer to the test: CloseComplete and CommandComplete.
const ENDS_TEST: &[u8] = b"3C";

type Buffered<S> = BufReader<BufWriter<S>>;

fn buffered<S: Stream>(stream: S) -> Buffered<S> {
    BufReader::with_capacity(BUFFER, BufWriter::with_capacity(BUFFER, stream))
}

/// The guard of one connection. It relies on the driver to await each answer before it sends the next request.
struct Guard {
    client: Buffered<UnixStream>,
    server: Buffered<Box<dyn Stream>>,
    claim: Arc<Claim>,
    /// Whether no request or transaction is under way. Only then can a pooler change the session.
    is_idle: bool,
    /// Whether the server's next messages answer the test.
    is_testing: bool,
}

/// Passes messages on until either side closes, or the claim is revoked.
pub(super) async fn forward(client: UnixStream, server: Box<dyn Stream>, claim: Arc<Claim>) -> Result<()> {
    let mut guard =
        Guard { client: buffered(client), server: buffered(server), claim, is_idle: false, is_testing: false };
    loop {
        let step = tokio::select! {
            _ = guard.client.fill_buf() => timeout(MESSAGE_WITHIN, guard.pass_request()).await,
            _ = guard.server.fill_buf() => timeout(MESSAGE_WITHIN, guard.pass_answer()).await,
        };
        if step??.is_break() {
            return guard.refuse().await;
        }
    }
}

impl Guard {
    fn must_stop(&self) -> bool {
        self.is_idle && self.claim.is_revoked()
    }

    /// Passes one request of the driver on, after the test if the request begins a transaction.
    async fn pass_request(&mut self) -> Result<ControlFlow<()>> {
        if self.must_stop() {
            return Ok(Break(()));
        }

        let mut message = Message::read(&mut self.client, MAX_MESSAGE).await?;
        let begins_transaction = self.is_idle && [QUERY, PARSE, BIND].contains(&message.kind);
        self.is_idle = false;
        if begins_transaction && let Some(test) = self.claim.test() {
            self.is_testing = true;
            if message.kind == QUERY {
                message.body = [test.as_bytes(), b"; ", &message.body].concat();
            } else {
                // On another session the test already fails when it is parsed, so it is parsed and closed, but not run.
                self.server.write_all(&frame(&[PARSE], format!("leasehold\0{test}\0\0\0").as_bytes())).await?;
                self.server.write_all(&frame(&[CLOSE], b"Sleasehold\0")).await?;
            }
        }

        while !ENDS_REQUEST.contains(&message.kind) {
            self.server.write_all(&frame(&[message.kind], &message.body)).await?;
            message = Message::read(&mut self.client, MAX_MESSAGE).await?;
        }
        write(&mut self.server, &[message.kind], &message.body).await.map(Continue)
    }

    /// Passes one message of the server on, unless it answers the test. Returns `Break` if the claim is revoked, or if
    /// the message shows that a statement has reached another session.
    async fn pass_answer(&mut self) -> Result<ControlFlow<()>> {
        if self.must_stop() {
            return Ok(Break(()));
        }

        let message = Message::read(&mut self.server, MAX_MESSAGE).await?;
        let shows_other_session =
            |state| OF_ANOTHER_SESSION.contains(&state) || (self.is_testing && state == Claim::TEST_FAILED);
        if message.state().is_some_and(shows_other_session) {
            self.claim.note_other_session();
            return Ok(Break(()));
        }

        match message.kind {
            kind if self.is_testing && WITHIN_TEST.contains(&kind) => {}
            kind if self.is_testing && ENDS_TEST.contains(&kind) => self.is_testing = false,
            kind => self.client.write_all(&frame(&[kind], &message.body)).await?,
        }
        if message.kind == READY {
            // The status `I` says that no transaction is open.
            self.is_idle = message.body == b"I";
            self.is_testing = false;
        }
        if self.server.buffer().is_empty() {
            self.client.flush().await?;
        }
        Ok(Continue(()))
    }

    /// Answers the driver's present or next request with an error, which proves that the request has not run.
    async fn refuse(mut self) -> Result<()> {
        // Ignore a failure: `withdraw` fails when it ends this connection's own session. The next check of the pooler
        // tries again to end the revoked sessions.
        timeout(WITHDRAW_WITHIN, self.withdraw()).await.ok();

        let Self { mut client, server, .. } = self;
        drop(server);
        write(&mut client, &[ERROR], format!("SERROR\0VERROR\0C{NOT_OUR_SESSION}\0M{SHARED}\0\0").as_bytes()).await?;
        client.shutdown().await?;
        // The driver reads the error only after it has written its whole request.
        tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop)
    }

    /// Ends our sessions in the pooler's pool, because other clients would get their settings and locks.
    ///
    /// The transaction is left open on purpose. That makes the pooler close this connection's session when we
    /// disconnect, even if we lack the permission to end sessions.
    async fn withdraw(&mut self) -> Result<()> {
        if !self.is_idle {
            self.skip_answer().await?;
        }
        write(&mut self.server, &[QUERY], format!("BEGIN; {}\0", self.claim.pooler.end_revoked()).as_bytes()).await?;
        self.skip_answer().await
    }

    async fn skip_answer(&mut self) -> Result<()> {
        while Message::read(&mut self.server, MAX_MESSAGE).await?.kind != READY {}
        Ok(())
    }
}
