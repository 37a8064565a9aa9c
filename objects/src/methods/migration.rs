//! The two built-in methods that every kind has for `shard-manager objects migrate`.

use super::{Bound, Returned, Served};
use crate::objects::Declared;
use crate::turn::{Base, Changes};
use crate::{Error, State};
use leasehold_objects_storage::Change;
use std::sync::Arc;

/// The method that migrates one object: see [`store`].
pub(crate) fn served(kind: &Arc<Declared>) -> Arc<Served> {
    let method = kind.store_migration;
    Arc::new(Served {
        kind: Arc::clone(kind),
        must_exist: false,
        creates: false,
        bind: Box::new(move |_| Ok(Bound::plain(method))),
    })
}

/// The method of a dry run. Its result says for each of the given states whether [`store`] would change it.
pub(crate) fn dry_run(kind: &Arc<Declared>) -> Arc<Served> {
    let bind = |args: &str| {
        let (states,): (Vec<String>,) =
            serde_json::from_str(args).map_err(|why| Error::InvalidArgument(format!("states: {why}")))?;
        Ok(Bound::plain(move |Base { object, kind, .. }| {
            let changes = states.iter().map(|state| kind.codec.options.migrate.apply(state).map(|it| it.is_some()));
            let changes = serde_json::Result::<serde_json::Value>::from_iter(changes);
            let changes = changes.map_err(|why| object.invalid("states", why))?;
            Ok((changes.to_string().into(), Changes::none()))
        }))
    };
    Arc::new(Served { kind: Arc::clone(kind), must_exist: false, creates: false, bind: Box::new(bind) })
}

/// Stores the migrated state of one object. The result says whether that has changed it.
///
/// The migrated text is stored as it is, and only decoded as a check. So fields that `T` does not know stay.
pub(crate) fn store<T: State>(base: Base) -> Returned {
    let Base { object, kind, row, .. } = &base;
    let format = kind.codec.format::<T>();
    let unchanged = Ok(("false".into(), Changes::none()));
    let Some(stored) = &row.state else { return unchanged };

    let migrated = format.migrated(stored).and_then(|migrated| format.decode(&migrated).map(|_| migrated));
    let migrated = migrated.map_err(|why| {
        object.drop_row();
        object.invalid("state: it cannot be decoded after migrate, and is left as it is", why)
    })?;

    if migrated == *stored {
        return unchanged;
    }
    let change = Change::Save { state: Some(migrated), alarm: None };
    let changes = Changes { change, is_state_changed: true, ..Changes::none() };
    Ok(("true".into(), changes.with_derived_rows(&base)?))
}
