//! Watches the state of an object from any process. All its watchers in one process share one loop of reads.
//!
//! Each state has a *tag* that identifies it. Each read sends the last tag that it has seen, and the owner delays its
//! answer until the state has another tag.

use super::feeds::{Asker, Feeds, spawn, unexpected};
use crate::{Encoded, Error};
use futures::future::RemoteHandle;
use futures::{Stream, stream};
use leasehold_objects_calls::{Answer, Query};
use std::sync::Arc;
use tokio::sync::watch;

/// The owner's last answer, or `None` before the first. An error is final.
type Latest = Option<Result<Option<Encoded>, Error>>;

struct StateFeed {
    latest: watch::Sender<Latest>,
    _reads: RemoteHandle<()>,
}

impl StateFeed {
    fn start(asker: Asker) -> Self {
        let latest = watch::Sender::new(None);
        let own = latest.clone();
        let reads = async move {
            let Err(error) = keep_reading(&asker, &own).await;
            own.send_replace(Some(Err(error)));
        };
        Self { latest, _reads: spawn(reads) }
    }
}

async fn keep_reading(asker: &Asker, latest: &watch::Sender<Latest>) -> Result<std::convert::Infallible, Error> {
    let mut answer = asker.ask(Query::State { seen: None, cached: false }).await?;
    let mut seen: Option<String> = None;
    loop {
        let (tag, state) = read(answer)?;
        if seen.as_ref() != Some(&tag) {
            seen = Some(tag);
            latest.send_replace(Some(Ok(state)));
        }
        answer = asker.insist(&Query::State { seen: seen.clone(), cached: false }).await?;
    }
}

/// The tag and the state of an answer.
pub(super) fn read(answer: Answer) -> Result<(String, Option<Encoded>), Error> {
    let Answer::State(state) = answer else { return Err(unexpected()) };
    state.encoded().map(|encoded| (state.tag, encoded))
}

/// Streams the result of `view` for the state, now and after each change. It fails if the first read fails.
pub(super) async fn watch<T, D: Fn(Option<&Encoded>) -> Result<T, Error>>(
    feeds: &Arc<Feeds>,
    asker: &Asker,
    view: D,
) -> Result<impl Stream<Item = Result<T, Error>> + use<T, D>, Error> {
    let is_usable = |feed: &StateFeed| !matches!(*feed.latest.borrow(), Some(Err(_)));
    let feed = feeds.join(&asker.object, None, is_usable, || StateFeed::start(asker.clone()));

    let mut latest = feed.latest.subscribe();
    let first = latest.wait_for(Option::is_some).await.expect("the feed is a sender").clone();
    first.transpose()?;

    latest.mark_changed();
    Ok(stream::try_unfold((feed, latest, view), |(feed, mut latest, view)| async move {
        latest.changed().await.expect("the feed is a sender");
        feed.pace().await;
        let state = latest.borrow_and_update().clone().transpose()?.flatten();
        Ok(Some((view(state.as_ref())?, (feed, latest, view))))
    }))
}
