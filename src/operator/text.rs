//! Formats stored user data for printing. A key or a state must not be able to send control sequences to a terminal, or
//! to fake another line of output.

use leasehold_persistence::objects::inspect::MAX_COUNTED;
use std::fmt::Write;

/// Formats a kind, key or name. One plain word stays as it is, and anything else gets quotes and escapes.
pub fn quoted(text: &str) -> String {
    let is_plain = |letter: char| !letter.is_whitespace() && letter != '"' && letter != '\\' && is_printable(letter);
    if !text.is_empty() && text.chars().all(is_plain) { text.to_owned() } else { format!("{text:?}") }
}

/// JSON or prose on one line, cut after `most` characters.
pub fn line(text: &str, most: usize) -> String {
    let mut shown = String::new();
    for letter in text.chars().take(most) {
        match letter {
            '\n' | '\r' | '\t' => shown.push(' '),
            _ if is_printable(letter) => shown.push(letter),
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

/// Whether `letter` is safe to print. Control characters are not, nor those that reorder text or are invisible.
fn is_printable(letter: char) -> bool {
    // `escape_debug` leaves only printable characters as they are. It would escape a combining mark at the start of a
    // string, so an `a` is put in front.
    letter.is_ascii_graphic() || String::from_iter(['a', letter]).escape_debug().count() == 2
}

/// Formats a count. Counting stops at [`MAX_COUNTED`], so the true number may then be higher.
pub fn count(counted: u64) -> String {
    if counted < MAX_COUNTED { counted.to_string() } else { format!("{MAX_COUNTED} or more") }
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
