//! The executor's side of `shard-manager up` and `dev`. `leasehold_model::unit` describes their connection.

use crate::member::Member;
use crate::{Error, lock};
use leasehold_model::message::Owner;
use leasehold_model::unit::{ADMITTED, Report, Service};
use std::convert::Infallible;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::time::sleep;

/// How often the executor looks whether it has something new to report.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The connection to the unit.
pub(crate) struct Unit {
    stream: UnixStream,
    /// Without its kinds, which the member has.
    service: Service,
}

impl Unit {
    pub(crate) fn connect(socket: &Path, service: Service) -> Result<Self, Error> {
        let stream = UnixStream::connect(socket).and_then(|stream| stream.set_nonblocking(true).map(|()| stream));
        let gone = |error| {
            let socket = socket.display();
            Error::Failed(format!("the `shard-manager` that started this process does not answer at {socket}: {error}"))
        };
        Ok(Self { stream: stream.map_err(gone)?, service })
    }

    /// Reports until it is dropped. If the unit ends first, the executor leaves, since nobody supervises it.
    pub(crate) async fn follow(self, member: &Member) -> Infallible {
        let talk = async {
            let mut stream = tokio::net::UnixStream::from_std(self.stream)?;
            let (reader, writer) = stream.split();
            tokio::try_join!(listen(reader, member), report(writer, member, self.service))
        };
        let Err(error) = talk.await;
        tracing::warn!(%error, "the `shard-manager` that started this process has gone; leaving the cluster");
        member.leaving.set(()).ok();
        std::future::pending().await
    }
}

async fn listen(mut reader: ReadHalf<'_>, member: &Member) -> io::Result<Infallible> {
    reader.read_exact(&mut [0; ADMITTED.len()]).await?;
    member.admit();
    // A later release may say more.
    tokio::io::copy(&mut reader, &mut tokio::io::sink()).await?;
    Err(io::ErrorKind::UnexpectedEof.into())
}

async fn report(mut writer: WriteHalf<'_>, member: &Member, service: Service) -> io::Result<Infallible> {
    member.joined.wait().await;
    let (identity, mut told) = (&member.identity, None);
    loop {
        let report = Report {
            member: Owner {
                executor: member.life.read(),
                name: identity.name.clone(),
                address: identity.address.clone(),
            },
            service: Service { kinds: lock(&member.kinds).clone(), ..service.clone() },
            ready: member.is_ready(),
            settled: member.settled.initialized(),
        };
        if told.as_ref() != Some(&report) {
            writer.write_all((serde_json::to_string(&report)? + "\n").as_bytes()).await?;
            told = Some(report);
        }
        sleep(LOOK_EVERY).await;
    }
}
