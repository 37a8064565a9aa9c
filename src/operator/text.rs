//! Formats stored user data for printing. A key or a state must not be able to send control sequences to a terminal, or
//! to fake another line of output.

use leasehold_model::text::{characters, in_quotes};
use leasehold_persistence::objects::inspect::{MAX_COUNTED, Size};
use std::fmt::Write;
use std::path::Path;

/// Formats a kind, key or name. One plain word stays as it is, and anything else gets quotes and escapes.
pub fn quoted(text: &str) -> String {
    let is_plain = |(letter, is_shown)| is_shown && !matches!(letter, ' ' | '"' | '\\');
    if !text.is_empty() && characters(text).all(is_plain) { text.to_owned() } else { in_quotes(text) }
}

/// JSON or prose on one line, cut after `most` characters.
pub fn line(text: &str, most: usize) -> String {
    let mut shown = String::new();
    for (letter, is_shown) in characters(text).take(most) {
        match letter {
            '\n' | '\r' | '\t' => shown.push(' '),
            _ if is_shown => shown.push(letter),
            _ => {
                for unit in letter.encode_utf16(&mut [0; 2]).iter() {
                    _ = write!(shown, "\\u{unit:04x}");
                }
            }
        }
    }
    if text.chars().nth(most).is_some() {
        shown.push('…');
    }
    shown
}

/// Formats a count. Counting stops at [`MAX_COUNTED`], so the true number may then be higher.
pub fn count(counted: u64) -> String {
    if counted < MAX_COUNTED { counted.to_string() } else { format!("{MAX_COUNTED} or more") }
}

/// Formats the size of entries, or of a whole object.
pub fn size(Size { bytes, is_partial }: Size) -> String {
    if is_partial { format!("over {bytes} bytes") } else { format!("{bytes} bytes") }
}

/// A flag whose value is a file. The path is absolute if possible, so that the flag works in any folder.
pub fn path_flag(flag: &str, file: &Path) -> String {
    let absolute = std::path::absolute(file);
    format!("{flag}={}", absolute.as_deref().unwrap_or(file).display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u9_stored_text_cannot_steer_a_terminal() {
        assert_eq!(["ann@é", "", "a b", "\x1b[2J\n"].map(quoted), ["ann@é", r#""""#, r#""a b""#, r#""\u{1b}[2J\n""#]);
        assert_eq!(line("{\n\"é\u{9b}\u{202e}\"", 9), r#"{ "é\u009b\u202e""#);
        assert_eq!(line("abc", 2), "ab…");
    }
}
