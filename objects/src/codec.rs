//! Applies the options of one kind when its values are encoded and decoded.

use crate::format::{Encoding, Format, json};
use crate::records::{Lost, fingerprint};
use crate::{CodecError, Encoded, KindOptions, State};
use std::fmt::Display;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The most fields that one message names.
const MAX_NAMED_FIELDS: usize = 8;
const WHY_LOST: &str = "its record was replaced or cannot be recognised; \
                        give list items an id, flatten a map into them, or remove the field with migrate";

pub(crate) struct Codec {
    pub options: KindOptions,
    /// An initial state, with which that of each new object is compared.
    sample: OnceLock<Option<Encoded>>,
    initial_varies: AtomicBool,
}

impl Codec {
    pub const fn new(options: KindOptions) -> Self {
        Self { options, sample: OnceLock::new(), initial_varies: AtomicBool::new(false) }
    }

    /// Whether a turn stores a new object that it has not changed.
    pub fn stores_initial(&self) -> bool {
        self.options.store_initial || self.initial_varies.load(Ordering::Relaxed)
    }

    pub fn decode<T: State>(&self, row: &Encoded) -> Result<T, CodecError> {
        self.format().decode(row)
    }

    pub fn format<T: State>(&self) -> Format<'_, T> {
        Format::of_state(&self.options.migrate)
    }

    /// Notes whether the initial state varies. If it does, an object that is not stored would have another state in
    /// each turn.
    pub fn note_initial<T: State>(&self, initial: &Encoding) {
        if self.stores_initial() {
            return;
        }

        // A sample that cannot be encoded differs from `initial`, which could.
        let sample = self.sample.get_or_init(|| T::initial().encode().ok());
        if !sample.as_ref().is_some_and(|sample| is_same(sample, &initial.encoded)) {
            self.initial_varies.store(true, Ordering::Relaxed);
        }
    }

    /// The row to store after a turn. It is the new state `after`, plus the fields of the old `row` that `T` does not
    /// know. `before` is the state that was decoded from `row`.
    pub fn next_row<T: State>(
        &self,
        row: Option<&Encoded>,
        before: &Encoding,
        after: Encoding,
    ) -> Result<Encoded, CodecError> {
        let (next, lost) = self.format::<T>().next(row.map(|row| (row, before)), after)?;
        refuse_loss("state", &lost)?;
        Ok(next)
    }
}

/// Two JSON texts may differ only in the order of their fields, which a fingerprint ignores.
fn is_same(one: &Encoded, other: &Encoded) -> bool {
    one == other || json(one).zip(json(other)).is_some_and(|(one, other)| fingerprint(one) == fingerprint(other))
}

/// Fails if a value would lose stored fields that its type does not know. `root` is the value's name in the message.
pub(crate) fn refuse_loss(root: impl Display, lost: &Lost) -> Result<(), CodecError> {
    if lost.is_empty() {
        return Ok(());
    }

    let fields = Vec::from_iter(lost.iter().take(MAX_NAMED_FIELDS).map(|path| format!("{root}{path}"))).join(", ");
    Err(format!("it would lose a field that this code does not know ({fields}): {WHY_LOST}").into())
}
