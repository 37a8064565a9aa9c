//! One application's time in the cluster, from before it joins until it has left.
//!
//! Before it joins, the holder locks its address, finds its identity file, and waits until no application can still be
//! serving under an earlier holder. Then it reaches the store, joins, and stays until it is told to leave.

use crate::Error;
use crate::lock::AddressLock;
use crate::objects::{Connected, Objects};
use crate::options::Options;
use crate::predecessor::{self, ApplicationFile, Record};
use crate::relay::Relay;
use futures::future::OptionFuture;
use leasehold_actors::extension::{BuilderExt, ShardsExt};
use leasehold_actors::identity_folder::{self, IdentityFolder};
use leasehold_shards::Shards;
use rustix::process::Pid;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::sync::SetOnce;
use tokio::time::sleep;

/// The longest wait for an earlier application to stop, if the identity file is in a default identity folder. After
/// that, the holder discards the old identity and joins without it. The old shards then stay unserved until their lease
/// lapses.
const FOLDER_PATIENCE: Duration = Duration::from_secs(15);

/// What the session and [`Membership::run`] tell each other.
#[derive(Default)]
pub(crate) struct Membership {
    /// Set when the application has sent a claim without any shard.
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
            return self.hold(own, options, relay, address.as_ref(), None).await;
        };
        options.identity_file = folder.identity_file();
        let result = tokio::select! {
            result = self.hold(own, options, relay, address.as_ref(), Some(&folder)) => result,
            never = folder.keep_fresh() => match never {},
        };
        folder.release(self.joined.initialized());
        result
    }

    /// Waits for the predecessor, joins, and stays in the cluster until it is time to leave.
    async fn hold(
        &self,
        mut own: Record,
        options: Options,
        relay: Relay,
        address: Option<&AddressLock>,
        folder: Option<&IdentityFolder>,
    ) -> Result<(), Error> {
        let file = tokio::select! {
            file = self.await_predecessor(&own, &options, folder) => file?,
            _ = self.leaving.wait() => return Ok(()),
        };

        let leaving = async {
            self.leaving.wait().await;
            if let Some(address) = address {
                address.mark_leaving();
            }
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

        // The library has waited until the application let go of every shard, so the next holder need not wait for it.
        result.and(file.write(None))
    }

    /// Joins the cluster. It connects to the store first, so that an application takes no shard if its store is
    /// unreachable.
    async fn join(&self, options: Options, relay: Relay) -> Result<Shards<Relay>, Error> {
        let store = match options.store {
            Some(store) => Some(Connected::to(store).await?),
            None => None,
        };

        let shards = options.builder.identity_file(options.identity_file).start(relay).await?;

        if let Some(store) = store {
            match store.start(shards.membership()).await {
                Ok(objects) => drop(self.objects.set(objects)),
                Err(error) => {
                    shards.unfit(&error);
                    return shards.leave().await.and(Err(error));
                }
            }
        }
        Ok(shards)
    }

    /// Waits until no application can still be serving under an earlier holder, and then records this application.
    ///
    /// That must come before joining, which frees the earlier holder's shards.
    async fn await_predecessor(
        &self,
        own: &Record,
        options: &Options,
        folder: Option<&IdentityFolder>,
    ) -> Result<ApplicationFile, Error> {
        let (file, earlier) = ApplicationFile::lock(&options.identity_file, options.join_timeout).await?;
        if let Some(earlier) = earlier {
            let is_same = earlier.application == own.application;
            let stall_timeout = earlier.stall_timeout;
            if !is_same {
                tracing::warn!(
                    ?stall_timeout,
                    "the last holder did not hand over; waiting until its application has stopped"
                );
            }

            // If the identity is in a default folder, discard it after a while instead of waiting on. Joining without
            // the old identity frees none of the old shards, so it is safe even if the earlier application still runs.
            let expendable = if is_same { None } else { folder };
            let give_up = expendable.map(async |folder| {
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
    let folder = take_folder_of(options.folder_key.as_ref()?, &options.socket).await;
    identity_folder::remove_stale(&std::env::temp_dir()).await;
    if let Err(error) = &folder {
        tracing::warn!(%error, "no temporary folder for the identity file; set identity_file for quick restarts");
    }
    folder.ok()
}

async fn take_folder_of(key: &str, socket: &Path) -> io::Result<IdentityFolder> {
    let folder = IdentityFolder::take(key)?;

    // The record from `predecessor` names the application that may still be serving under the old identity. If it is
    // missing, freeing the old shards early would be unsafe, so the identity is discarded.
    if !predecessor::path(&folder.identity_file()).exists() {
        folder.forget_identity()?;
    }

    folder.link_socket(socket).await?;
    Ok(folder)
}
