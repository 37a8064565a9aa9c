//! Finds the sections of a PEM file, and rewrites each in a clean form.
//!
//! rustls silently skips a section whose markers are not alone on their lines, as happens when files are concatenated.

use crate::{Content, Error};
use rustls::pki_types::pem::PemObject;

const DASHES: &str = "-----";

/// One section of a PEM file.
pub(crate) struct Section<'a> {
    /// The number of its first line, from 1.
    pub(crate) line: usize,
    pub(crate) label: &'a str,
    /// The section in a clean form, which every parser reads alike.
    pub(crate) pem: String,
}

impl Section<'_> {
    /// Decodes the section. The parser's error is dropped, because it can quote a key.
    pub(crate) fn decode<T: PemObject>(&self) -> Option<T> {
        T::from_pem_slice(self.pem.as_bytes()).ok()
    }
}

/// The label of the marker that `text` starts with, and what follows the marker.
fn marker<'a>(text: &'a str, word: &str) -> Option<(&'a str, &'a str)> {
    text.trim_start().strip_prefix(DASHES)?.strip_prefix(word)?.split_once(DASHES)
}

/// All sections of a file. Text between sections is skipped, and an incomplete section is an error.
pub(crate) fn sections(content: &Content) -> Result<Vec<Section<'_>>, Error> {
    let Content { file, text } = content;
    let incomplete = |line| file.error(format_args!("has an incomplete PEM section at line {line}; copy it again"));

    let mut all = Vec::new();
    let mut open: Option<Section<'_>> = None;
    for (mut rest, line) in text.lines().flat_map(|line| line.split('\r')).zip(1..) {
        if let Some((label, after)) = marker(rest, "END ") {
            let mut section = open.take().filter(|open| open.label == label).ok_or_else(|| incomplete(line))?;
            section.pem.extend([DASHES, "END ", label, DASHES, "\n"]);
            all.push(section);
            rest = after;
        }
        match (marker(rest, "BEGIN "), &mut open) {
            (Some(_), Some(section)) => return Err(incomplete(section.line)),
            (Some((label, _)), None) => {
                open = Some(Section { line, label, pem: format!("{DASHES}BEGIN {label}{DASHES}\n") })
            }
            (None, Some(section)) => section.pem.extend([rest.trim(), "\n"]),
            (None, None) => {}
        }
    }
    open.map_or(Ok(all), |section| Err(incomplete(section.line)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::File;

    const ONE: &str = "-----BEGIN X-----\nAAAA\n-----END X-----\n";

    fn found(text: String) -> Result<String, Error> {
        let content = Content { file: File::new("key", "a.pem"), text };
        Ok(sections(&content)?.into_iter().map(|section| section.pem).collect())
    }

    #[test]
    fn sections_are_found_however_files_were_joined() {
        for between in ["", " ", "\r\n", "\r", "\n  ", "subject=a\n", "\n# -----BEGIN X-----\n# -----END X-----\n"] {
            assert_eq!(found([ONE.trim(), between, ONE].concat()), Ok(ONE.repeat(2)), "{between:?}");
        }
    }

    #[test]
    fn half_a_section_is_refused_with_its_line() {
        for (second, line) in
            [(&ONE[..20], "line 4"), (&ONE[1..], "line 6"), (&ONE.replace("END X", "END Y"), "line 6")]
        {
            assert!(found([ONE, second].concat()).unwrap_err().why.contains(line), "{second}");
        }
    }
}
