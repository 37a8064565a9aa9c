//! Reads a file of [lines](super::lines), object by object, and names a bad line by its number.

use super::selection::Selected;
use super::{lines, name, temporary_failed};
use crate::cli::{Exit, Failure};
use crate::operator::change::MAX_REASON;
use crate::operator::text::line;
use leasehold_objects_storage::ObjectId;
use leasehold_objects_storage::whole::{Content, Head, Piece};
use std::fmt::Display;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek};

/// The largest state fits into a line, also as Base64 or with much white space.
const MAX_LINE_BYTES: u64 = 32 << 20;

/// The lines that an import takes. Each of its steps reads them again.
pub(super) struct Input {
    /// A temporary file, so that it cannot change between the steps.
    pub file: File,
    /// What the user calls it. `None` if the user has never seen these lines.
    pub name: Option<String>,
    pub selected: Selected,
}

impl Input {
    pub fn read(&self) -> Result<Reader<'_>, Failure> {
        let mut file = &self.file;
        file.rewind().map_err(temporary_failed)?;
        Ok(Reader { input: self, file: BufReader::new(file), buffer: Vec::new(), line: 0, open: None, next: None })
    }

    /// The failure for a fault in the line `number`.
    pub fn bad_line(&self, number: u64, why: impl Display) -> Failure {
        let place = self.name.as_ref().map_or_else(|| "the copy".to_owned(), |name| format!("{name}, line {number}"));
        Failure::new(Exit::Failed, format!("{place}: {}; nothing was changed", line(&why.to_string(), MAX_REASON)))
    }
}

/// The object whose contents are being read.
struct Open {
    id: ObjectId,
    line: u64,
    announced_entries: Option<u64>,
    entries: u64,
}

pub(super) struct Reader<'a> {
    input: &'a Input,
    file: BufReader<&'a File>,
    buffer: Vec<u8>,
    /// The number of the last line that was read.
    pub line: u64,
    open: Option<Open>,
    /// The head that has ended the last object.
    next: Option<Head>,
}

impl Reader<'_> {
    /// Begins the next selected object. It skips what is left of the last one.
    pub fn head(&mut self) -> Result<Option<Head>, Failure> {
        loop {
            while self.content()?.is_some() {}
            let Some(head) = self.next.take() else { return Ok(None) };

            self.open =
                Some(Open { id: head.id.clone(), line: self.line, announced_entries: head.entries, entries: 0 });
            if self.input.selected.has(&head) {
                return Ok(Some(head));
            }
        }
    }

    /// The next timer or entry of the object that was begun last, or `None` at its end.
    pub fn content(&mut self) -> Result<Option<Content>, Failure> {
        if self.next.is_some() {
            return Ok(None);
        }

        let (id, content) = match self.piece()? {
            Some((id, Piece::Content(content))) => (id, content),
            Some((_, Piece::Head(head))) => {
                self.next = Some(head);
                return self.close().map(|()| None);
            }
            None => return self.close().map(|()| None),
        };

        let Some(open) = self.open.as_mut().filter(|open| open.id == id) else {
            return Err(self.bad_line(format!("it must follow the line with the state of {}", name(&id))));
        };
        open.entries += u64::from(matches!(content, Content::Entry(_)));
        Ok(Some(content))
    }

    /// Ends the open object. Its count of entries reveals a file that was cut off between two lines.
    fn close(&mut self) -> Result<(), Failure> {
        match self.open.take() {
            Some(Open { line, announced_entries: Some(announced), entries, .. }) if announced != entries => {
                let why = format!(
                    "entries: it says {announced}, and {entries} follow; if the file is complete, remove that field"
                );
                Err(self.input.bad_line(line, why))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn piece(&mut self) -> Result<Option<(ObjectId, Piece)>, Failure> {
        loop {
            self.buffer.clear();
            let mut bounded = self.file.by_ref().take(MAX_LINE_BYTES + 1);
            let bytes = bounded.read_until(b'\n', &mut self.buffer).map_err(temporary_failed)?;
            if bytes == 0 {
                return Ok(None);
            }

            self.line += 1;
            if bytes as u64 > MAX_LINE_BYTES {
                return Err(self.bad_line(format!("it has more than {} MiB", MAX_LINE_BYTES >> 20)));
            }
            let Some(text) = str::from_utf8(&self.buffer).ok().filter(|text| !text.contains('\0')) else {
                return Err(self.bad_line("it is not UTF-8; save the file as UTF-8"));
            };

            // Files that were joined have a byte order mark in the middle too.
            let text = text.trim_start_matches('\u{feff}').trim_end();
            if !text.is_empty() {
                return lines::read(text).map(Some).map_err(|why| self.bad_line(why));
            }
        }
    }

    /// The failure for a fault in the last line.
    pub fn bad_line(&self, why: impl Display) -> Failure {
        self.input.bad_line(self.line, why)
    }
}
