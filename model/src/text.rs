//! Decides which characters of users' text an operator is shown as they are.
//!
//! A key must not steer a terminal, reorder a line, or look like another key by characters that cannot be seen. But many
//! scripts and emoji are written with such characters. So those are shown where they shape the text beside them, and
//! escaped anywhere else. `src/page/assets/text.js` has the same rule for the page.

const NON_JOINER: char = '\u{200c}';
const JOINER: char = '\u{200d}';
const TEXT_STYLE: char = '\u{fe0e}';
const EMOJI_STYLE: char = '\u{fe0f}';
const KEYCAP: char = '\u{20e3}';
/// The flags of England, Scotland and Wales. Any other use of tags could hide a whole text.
const FLAGS: [&str; 3] = [
    "🏴\u{e0067}\u{e0062}\u{e0065}\u{e006e}\u{e0067}\u{e007f}",
    "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
    "🏴\u{e0067}\u{e0062}\u{e0077}\u{e006c}\u{e0073}\u{e007f}",
];

/// Each character of `text`, and whether it may be shown as it is.
pub fn characters(text: &str) -> impl Iterator<Item = (char, bool)> {
    text.char_indices().map(|(at, letter)| (letter, is_visible(letter) || shapes_text(text, at, letter)))
}

/// Puts `text` in double quotes, with Rust's escapes for quotes, backslashes and what may not be shown.
#[must_use]
pub fn in_quotes(text: &str) -> String {
    let mut shown = String::from('"');
    for (letter, is_shown) in characters(text) {
        if is_shown && letter != '"' && letter != '\\' {
            shown.push(letter);
        } else {
            shown.extend(letter.escape_default());
        }
    }
    shown + "\""
}

fn is_visible(letter: char) -> bool {
    match letter {
        // ASCII, and the signs that Arabic writes around numbers.
        ' '..='~' | '\u{600}'..='\u{605}' | '\u{6dd}' => true,
        // These count as letters or marks, but have no shape.
        '\u{34f}'
        | '\u{115f}'..='\u{1160}'
        | '\u{17b4}'..='\u{17b5}'
        | '\u{180b}'..='\u{180f}'
        | '\u{3164}'
        | '\u{fe00}'..='\u{fe0f}'
        | '\u{ffa0}'
        | '\u{e0100}'..='\u{e01ef}' => false,
        // `escape_debug` leaves only printable characters as they are. It would escape a combining mark at the start of
        // a string, so an `a` is put in front.
        _ => String::from_iter(['a', letter]).escape_debug().count() == 2,
    }
}

/// Whether the invisible `letter`, which is at the byte `at` of `text`, belongs to the characters beside it.
fn shapes_text(text: &str, at: usize, letter: char) -> bool {
    let before = text[..at].chars().next_back().unwrap_or(' ');
    let after = text[at..].chars().nth(1).unwrap_or(' ');

    match letter {
        JOINER if is_emoji(after) => is_emoji(before) || before == EMOJI_STYLE,
        JOINER | NON_JOINER => is_indic(before) || (is_cursive(before) && is_cursive(after)),
        TEXT_STYLE | EMOJI_STYLE => is_emoji(before) || after == KEYCAP,
        '\u{180b}'..='\u{180f}' => is_mongolian(before),
        '\u{fe00}'..='\u{fe0d}' | '\u{e0100}'..='\u{e01ef}' => is_ideograph(before),
        '\u{e0020}'..='\u{e007f}' => FLAGS.iter().any(|flag| is_within(flag, text, at)),
        _ => false,
    }
}

/// Whether the byte `at` of `text` is part of an occurrence of `word`.
fn is_within(word: &str, text: &str, at: usize) -> bool {
    let mut starts = word.char_indices().filter_map(|(offset, _)| text.get(at.checked_sub(offset)?..));
    starts.any(|rest| rest.starts_with(word))
}

/// The scripts of India and Sri Lanka, Myanmar and Khmer. A joiner may end a word there.
const fn is_indic(letter: char) -> bool {
    matches!(letter, '\u{900}'..='\u{dff}' | '\u{1000}'..='\u{109f}' | '\u{1780}'..='\u{17ff}')
}

/// Arabic, Syriac, N'Ko and the other scripts whose letters join.
const fn is_cursive(letter: char) -> bool {
    matches!(letter, '\u{620}'..='\u{8ff}' | '\u{fb50}'..='\u{fdff}' | '\u{fe70}'..='\u{fefc}') || is_mongolian(letter)
}

const fn is_mongolian(letter: char) -> bool {
    matches!(letter, '\u{1820}'..='\u{18af}')
}

const fn is_ideograph(letter: char) -> bool {
    matches!(letter, '\u{3400}'..='\u{9fff}' | '\u{f900}'..='\u{faff}' | '\u{20000}'..='\u{3ffff}')
}

const fn is_emoji(letter: char) -> bool {
    let is_older_symbol = matches!(letter, '©' | '®' | '‼' | '⁉' | '™' | 'ℹ' | '⤴' | '⤵' | '〰' | '〽' | '㊗' | '㊙');
    is_older_symbol || matches!(letter, '\u{2190}'..='\u{27bf}' | '\u{2b00}'..='\u{2bff}' | '\u{1f000}'..='\u{1faff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ordinary_text_of_every_script_is_shown_as_it_is() {
        let texts = [
            "می\u{200c}خواهم",
            "नमस्ते",
            "ශ්\u{200d}රී",
            "അവന്\u{200d}",
            "👩🏽\u{200d}💻",
            "🏳\u{fe0f}\u{200d}🌈",
            "1\u{fe0f}\u{20e3}",
            "葛\u{e0100}",
            "it's",
        ];
        for text in texts.into_iter().chain(FLAGS) {
            assert_eq!(in_quotes(text), format!("\"{text}\""));
        }
    }

    #[test]
    fn characters_that_can_deceive_are_escaped() {
        for (text, shown) in [
            ("ad\u{200d}min", r"ad\u{200d}min"),
            ("می\u{200c}", r"می\u{200c}"),
            ("क\u{200c}\u{200c}", "क\u{200c}\\u{200c}"),
            ("a\u{202e}b\u{3164}\u{fe0f}", r"a\u{202e}b\u{3164}\u{fe0f}"),
            ("🏴\u{e0067}\u{e007f}", r"🏴\u{e0067}\u{e007f}"),
            ("\"\\\n\x1b", r#"\"\\\n\u{1b}"#),
        ] {
            assert_eq!(in_quotes(text), format!("\"{shown}\""));
        }
    }
}
