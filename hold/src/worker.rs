//! Serves a process that holds no shards, and only calls and reads objects.

use crate::calls::{Asks, refusal};
use crate::listener::Greeted;
use crate::objects::protocol::{MAX_LINE, Request, parse};
use crate::options::worker_client;
use crate::protocol::{FEATURES, RELEASE, Reply, VERSION};
use leasehold_objects_storage::Error;

/// Serves one worker until its connection ends.
pub(crate) async fn serve(greeted: Greeted) {
    let Greeted { mut connection, hello, .. } = greeted;
    let mut asks = match worker_client(hello.options.into()).await {
        Ok(client) => Asks::new(client),
        Err(error) => return connection.refuse("INVALID_OPTION", error.to_string()).await,
    };

    let holder = uuid::Uuid::new_v4().to_string();
    let mut is_open = connection.send(Reply::Hello {
        version: VERSION,
        release: RELEASE,
        holder,
        grace_ms: 0,
        resumes: false,
        features: FEATURES,
        running_file: false,
    });
    while is_open {
        let (line, request) = tokio::select! {
            biased;
            Some(()) = asks.forget_next() => continue,
            line = connection.receive_line(MAX_LINE) => match line {
                Some(Ok(line)) => parse(&line),
                Some(Err(why)) => (None, Err(why)),
                None => return,
            },
        };

        let begun = request.map_err(Error::InvalidField).and_then(|request| match request {
            Request::Ask(ask, _) => asks.begin(line.unwrap_or_default(), ask, None, Some(connection.replies())),
            Request::Abandon(line) => {
                asks.abandon(line);
                Ok(())
            }
            Request::Unknown => Ok(()),
            Request::Call { .. }
            | Request::Alarms { .. }
            | Request::AlarmDone { .. }
            | Request::CacheDropped(_)
            | Request::Serve { .. }
            | Request::LongTurns(_)
            | Request::Figures(_)
            | Request::Task(_)
            | Request::AttemptCall { .. }
            | Request::Emit { .. }
            | Request::AttemptDone { .. }
            | Request::TimeUsed { .. }
            | Request::Peeked(..)
            | Request::Tables(..)
            | Request::Derived(..)
            | Request::Called(..)
            | Request::Ran(..) => Err(Error::InvalidField("type: a worker holds no shards".to_owned())),
        });

        match (begun, line) {
            (Ok(()), _) => {}
            (Err(error), Some(line)) => is_open = connection.send(refusal(line, &error)),
            (Err(error), None) => return connection.refuse("BAD_LINE", error.to_string()).await,
        }
    }
}
