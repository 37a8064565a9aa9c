//! Applies the options of one kind when its values are encoded and decoded. It also logs warnings about those values,
//! each only once.

use crate::format::{Encoding, Format, json};
use crate::records::{Lost, fingerprint};
use crate::{CodecError, Encoded, KindOptions, State, lock};
use leasehold_objects_storage::ObjectId;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::{Mutex, Once, OnceLock};

/// The most lost fields that a kind warns of.
const MAX_WARNINGS: usize = 64;
/// The most fields that one message names.
const MAX_NAMED_FIELDS: usize = 8;
const WHY_LOST: &str =
    "its record was replaced or cannot be recognised; give list items an id, or flatten a map into them";

pub(crate) struct Codec {
    pub options: KindOptions,
    /// The initial state of the first new object.
    first_initial: OnceLock<Encoded>,
    initial_warning: Once,
    /// The lost fields for which a warning was logged. Each is a path with `*` for list indexes and map keys.
    lost_fields: Mutex<BTreeSet<String>>,
}

impl Codec {
    pub const fn new(options: KindOptions) -> Self {
        Self {
            options,
            first_initial: OnceLock::new(),
            initial_warning: Once::new(),
            lost_fields: Mutex::new(BTreeSet::new()),
        }
    }

    pub const fn stores_initial(&self) -> bool {
        self.options.store_initial
    }

    pub fn decode<T: State>(&self, row: &Encoded) -> Result<T, CodecError> {
        self.format().decode(row)
    }

    pub fn format<T: State>(&self) -> Format<'_, T> {
        Format::of_state(&self.options.migrate)
    }

    /// Warns once if the initial state of a new object differs from that of the first one.
    ///
    /// An unchanged new object is not stored, so its state would differ each time that it is opened.
    pub fn check_initial(&self, id: &ObjectId, initial: &Encoding) {
        if self.stores_initial() || self.initial_warning.is_completed() {
            return;
        }

        let encoded = &initial.encoded;
        let first = self.first_initial.get_or_init(|| encoded.clone());
        // Two JSON texts may differ only in the order of their fields, which a fingerprint ignores.
        if first != encoded && json(first).zip(json(encoded)).is_none_or(|(a, b)| fingerprint(a) != fingerprint(b)) {
            self.initial_warning.call_once(|| {
                tracing::warn!(
                    kind = &*id.kind,
                    "initial gives different values, so an unchanged new object does too; set store_initial"
                );
            });
        }
    }

    /// The row to store after a turn. It is the new state `after`, plus the fields of the old `row` that `T` does not
    /// know. `before` is the state that was decoded from `row`.
    pub fn next_row<T: State>(
        &self,
        id: &ObjectId,
        row: Option<&Encoded>,
        before: &Encoding,
        after: Encoding,
    ) -> Result<Encoded, CodecError> {
        let (next, lost) = self.format::<T>().next(row.map(|row| (row, before)), after)?;
        self.report(id, "state", lost)?;
        Ok(next)
    }

    /// Reports the stored fields that a value would lose because its type does not know them. If the kind is strict,
    /// this fails. Otherwise it warns once of each field. `root` is the value's name in the message.
    pub fn report(&self, id: &ObjectId, root: impl Display, lost: Lost) -> Result<(), CodecError> {
        if lost.is_empty() {
            return Ok(());
        }

        let lost =
            Vec::from_iter(lost.iter().map(|(path, pattern)| (format!("{root}{path}"), format!("{root}{pattern}"))));
        let mut warned = lock(&self.lost_fields);
        let unreported = lost.iter().filter(|(_, pattern)| !warned.contains(pattern));
        let unreported = Vec::from_iter(unreported.take(MAX_NAMED_FIELDS));
        let fields = Vec::from_iter(unreported.iter().map(|(path, _)| path.as_str())).join(", ");
        if self.options.is_strict() {
            return Err(format!("it would lose a field that this code does not know ({fields}): {WHY_LOST}").into());
        }

        let mut has_new = false;
        for (_, pattern) in unreported {
            if warned.len() < MAX_WARNINGS {
                has_new |= warned.insert(pattern.clone());
            }
        }
        if has_new {
            tracing::warn!(
                kind = &*id.kind,
                key = &*id.key,
                fields,
                "a turn drops a field that this code does not know: {WHY_LOST}. The option strict refuses such turns"
            );
        }
        Ok(())
    }
}
