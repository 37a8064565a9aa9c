//! A document's updates in a log (N7).
//!
//! `format` has the entries, `replay` joins them into updates, and `reading` asks for their pages. The `writer` decides
//! what each commit of an instance writes.

pub(crate) mod format;
pub(crate) mod reading;
mod replay;
pub(crate) mod writer;

pub(crate) use format::{LOG, MAX_UPDATE_BYTES, check_size};
pub(crate) use reading::{read_from_anywhere, read_in_turn};
pub(crate) use writer::Writer;
