//! The sample files, made from the list of keys.

use crate::key::Default;
use crate::{Configuration, ManagerConfig, quota};
use std::fmt::Write as _;

/// A commented TOML file with every key of `T` at its default. Loading it changes nothing.
#[must_use]
pub fn render_default<T: Configuration>() -> String {
    let mut out = format!(
        "# Configuration of {}: every key, with its default. A key may be left out.\n\
         # Stronger than this file: the environment (LEASEHOLD__SECTION__KEY=value), then flags.\n",
        T::BINARY
    );

    let mut section = "";
    for key in T::keys() {
        if key.section() != section {
            section = key.section();
            push(&mut out, format_args!("\n[{section}]\n"));
        } else {
            out.push('\n');
        }
        for line in wrapped(key.meaning, 100) {
            push(&mut out, format_args!("# {line}\n"));
        }
        push(&mut out, format_args!("# Accepted: {}.\n", key.accepted()));
        match key.default {
            Default::Text(text) => push(&mut out, format_args!("{} = {}\n", key.name(), key.kind.toml(text))),
            Default::Unset { then, example } => {
                push(&mut out, format_args!("# Unset: {then}.\n#{} = {}\n", key.name(), key.kind.toml(example)));
            }
        }
    }

    if T::BINARY == ManagerConfig::BINARY {
        out.push_str(quota::SAMPLE);
    }
    out
}

pub(crate) fn push(out: &mut String, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to a string cannot fail");
}

/// `text` in lines of at most `width` characters, broken at spaces.
fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("there is always a line");
        if !line.is_empty() && line.len() + 1 + word.len() > width {
            lines.push(word.to_owned());
        } else {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}
