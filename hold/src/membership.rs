//! One application's time in the cluster, from before it joins until it has left.

use crate::Error;
use crate::lock::AddressLock;
use crate::options::Options;
use crate::predecessor::{ApplicationFile, Record};
use crate::relay::Relay;
use futures::future::OptionFuture;
use leasehold_shards::Shards;
use rustix::process::Pid;
use tokio::sync::SetOnce;
use tokio::time::sleep;

/// What the session and [`Membership::run`] tell each other.
#[derive(Default)]
pub(crate) struct Membership {
    /// Set when the application has claimed no shard.
    pub(crate) holds_nothing: SetOnce<()>,
    pub(crate) joined: SetOnce<Shards<Relay>>,
    /// Set when it is time to leave.
    pub(crate) leaving: SetOnce<()>,
}

impl Membership {
    /// Returns when the application is out of the cluster.
    pub(crate) async fn run(
        &self,
        application: String,
        process: Option<Pid>,
        options: Options,
        relay: Relay,
    ) -> Result<(), Error> {
        let own = Record::new(application, process, options.stall_timeout);
        let address = OptionFuture::from(options.place.as_ref().map(|(managers, at)| AddressLock::take(managers, at)));
        let locks = async { Ok((address.await.transpose()?, self.succeed(&own, &options).await?)) };
        let (_address, file) = tokio::select! {
            locks = locks => locks?,
            _ = self.leaving.wait() => return Ok(()),
        };
        let joined = tokio::select! {
            joined = options.builder.start(relay) => Some(joined),
            _ = self.leaving.wait() => None,
        };
        let result = match joined {
            Some(Ok(shards)) => {
                self.joined.set(shards.clone()).ok();
                shards.run_until(self.leaving.wait()).await
            }
            Some(Err(error)) => Err(error),
            None => Ok(()),
        };
        // The library has waited for every shard that the application was told of.
        result.and(file.write(None))
    }

    /// Waits until no application trusts an earlier holder. Joining then frees that holder's shards.
    async fn succeed(&self, own: &Record, options: &Options) -> Result<ApplicationFile, Error> {
        let (file, earlier) = ApplicationFile::lock(&options.identity_file).await?;
        if let Some(earlier) = earlier {
            let (is_same, stall_timeout) = (earlier.application == own.application, earlier.stall_timeout);
            if !is_same {
                tracing::warn!(
                    ?stall_timeout,
                    "the last holder did not hand over; waiting until its application has stopped"
                );
            }
            tokio::select! {
                _ = self.holds_nothing.wait(), if is_same => {}
                () = earlier.ended() => {}
                () = sleep(stall_timeout) => {}
            }
        }
        file.write(Some(own))?;
        Ok(file)
    }
}
