//! One application's time in the cluster, from before it joins until it has left.

use crate::Error;
use crate::identity_folder::{self, IdentityFolder};
use crate::lock::AddressLock;
use crate::objects::{Connected, Objects};
use crate::options::Options;
use crate::predecessor::{ApplicationFile, Record};
use crate::relay::Relay;
use futures::future::OptionFuture;
use leasehold_actors::extension::{BuilderExt, ShardsExt};
use leasehold_shards::Shards;
use rustix::process::Pid;
use std::time::Duration;
use tokio::sync::SetOnce;
use tokio::time::sleep;

/// With an identity folder, the longest wait for another application. After that, its shards wait for the lease.
const FOLDER_PATIENCE: Duration = Duration::from_secs(15);

/// What the session and [`Membership::run`] tell each other.
#[derive(Default)]
pub(crate) struct Membership {
    /// Set when the application has claimed no shard.
    pub(crate) holds_nothing: SetOnce<()>,
    pub(crate) joined: SetOnce<Shards<Relay>>,
    /// Set just before `joined`, if the application has a store.
    pub(crate) objects: SetOnce<Objects>,
    /// Set when it is time to leave.
    pub(crate) leaving: SetOnce<()>,
}

impl Membership {
    /// Returns when the application is out of the cluster.
    pub(crate) async fn run(
        &self,
        application: String,
        process: Option<Pid>,
        mut options: Options,
        relay: Relay,
    ) -> Result<(), Error> {
        let own = Record::new(application, process, options.stall_timeout);
        options.builder = options.builder.served_by(process.map(|pid| pid.as_raw_nonzero().get().cast_unsigned()));
        let _announcement = options.builder.announce();
        let address =
            options.place.as_ref().map(|(managers, at)| AddressLock::take(managers, at, options.join_timeout));
        let address = tokio::select! {
            address = OptionFuture::from(address) => address.transpose()?.flatten(),
            _ = self.leaving.wait() => return Ok(()),
        };
        let Some(folder) = take_folder(&options).await else {
            return self.hold(own, options, relay, (address.as_ref(), None)).await;
        };
        options.identity_file = folder.identity_file();
        let result = tokio::select! {
            result = self.hold(own, options, relay, (address.as_ref(), Some(&folder))) => result,
            never = folder.keep_fresh() => match never {},
        };
        folder.release(self.joined.initialized());
        result
    }

    async fn hold(
        &self,
        mut own: Record,
        options: Options,
        relay: Relay,
        (address, folder): (Option<&AddressLock>, Option<&IdentityFolder>),
    ) -> Result<(), Error> {
        let file = tokio::select! {
            file = self.succeed(&own, &options, folder) => file?,
            _ = self.leaving.wait() => return Ok(()),
        };
        let leaving = async {
            self.leaving.wait().await;
            address.into_iter().for_each(AddressLock::mark_leaving);
            own.leaving = true;
            if let Err(error) = file.write(Some(&own)) {
                tracing::warn!(%error, "cannot tell a successor to wait");
            }
        };
        let joined = tokio::select! {
            joined = self.join(options, relay) => Some(joined),
            _ = self.leaving.wait() => None,
        };
        let result = match joined {
            Some(Ok(shards)) => {
                self.joined.set(shards.clone()).ok();
                shards.run_until(leaving).await
            }
            Some(Err(error)) => Err(error),
            None => Ok(()),
        };
        // The library has waited for every shard that the application was told of.
        result.and(file.write(None))
    }

    /// Reaches the store first, so that an application without it, or with a wrong one, takes no shard.
    async fn join(&self, options: Options, relay: Relay) -> Result<Shards<Relay>, Error> {
        // If an option is wrong, the start says so.
        let connect = |store| Connected::to(store, options.builder.reach().ok());
        let store = OptionFuture::from(options.store.map(connect)).await.transpose()?;
        let shards = options.builder.identity_file(options.identity_file).start(relay).await?;
        match OptionFuture::from(store.map(|store| store.start(shards.membership(), options.strict_idempotency))).await
        {
            Some(Ok(objects)) => drop(self.objects.set(objects)),
            Some(Err(error)) => {
                shards.unfit(&error);
                return shards.leave().await.and(Err(error));
            }
            None => {}
        }
        Ok(shards)
    }

    /// Waits until no application trusts an earlier holder. Joining then frees that holder's shards.
    async fn succeed(
        &self,
        own: &Record,
        options: &Options,
        folder: Option<&IdentityFolder>,
    ) -> Result<ApplicationFile, Error> {
        let (file, earlier) = ApplicationFile::lock(&options.identity_file, options.join_timeout).await?;
        if let Some(earlier) = earlier {
            let (is_same, stall_timeout) = (earlier.application == own.application, earlier.stall_timeout);
            if !is_same {
                tracing::warn!(
                    ?stall_timeout,
                    "the last holder did not hand over; waiting until its application has stopped"
                );
            }
            let give_up = folder.filter(|_| !is_same).map(async |folder| {
                sleep(FOLDER_PATIENCE.min(options.join_timeout / 2)).await;
                let failed = |why| Error::IdentityFile { path: folder.identity_file(), why };
                folder.forget_identity().map_err(|error| failed(error.to_string()))
            });
            tokio::select! {
                Some(forgotten) = OptionFuture::from(give_up) => forgotten?,
                _ = self.holds_nothing.wait(), if is_same => {}
                () = earlier.ended() => {}
                () = sleep(stall_timeout) => {}
            }
        }
        file.write(Some(own))?;
        Ok(file)
    }
}

async fn take_folder(options: &Options) -> Option<IdentityFolder> {
    let folder = IdentityFolder::take(options.folder_key.as_ref()?, &options.socket).await;
    identity_folder::remove_stale(&std::env::temp_dir()).await;
    if let Err(error) = &folder {
        tracing::warn!(%error, "no temporary folder for the identity file; set identity_file for quick restarts");
    }
    folder.ok()
}
