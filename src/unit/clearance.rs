//! Whether the other units let this one take shards.

use tokio::sync::watch;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Clearance {
    Pending,
    Granted,
    Refused(String),
}

impl Clearance {
    pub(crate) fn refusal(&self) -> Option<String> {
        if let Self::Refused(why) = self { Some(why.clone()) } else { None }
    }
}

/// Waits until it is granted, and meanwhile notes why it is not.
pub(super) async fn granted(mut clearance: watch::Receiver<Clearance>, note_obstacle: impl Fn(String)) {
    let is_granted = |it: &Clearance| {
        if *it != Clearance::Granted {
            note_obstacle(
                it.refusal().unwrap_or_else(|| "this unit is making contact with the other units".to_owned()),
            );
        }
        *it == Clearance::Granted
    };
    if clearance.wait_for(is_granted).await.is_err() {
        std::future::pending().await
    }
}

/// Waits until it has been granted and then refused. An executor's admission ends only with its process.
pub(super) async fn withdrawn(clearance: Option<watch::Receiver<Clearance>>) {
    if let Some(mut clearance) = clearance
        && clearance.wait_for(|it| *it == Clearance::Granted).await.is_ok()
        && clearance.wait_for(|it| *it != Clearance::Granted).await.is_ok()
    {
        return tracing::warn!("the application is restarted, so that it gives up its shards");
    }
    std::future::pending().await
}
