//! Writes parameters in PostgreSQL's text form, which is how a partition takes them.

use std::fmt::Write;

/// A parameter that can be sent as text.
pub(super) trait Literal {
    fn literal(&self) -> String;
}

impl Literal for i64 {
    fn literal(&self) -> String {
        self.to_string()
    }
}

impl Literal for &str {
    fn literal(&self) -> String {
        (*self).to_owned()
    }
}

impl<T: Element> Literal for Vec<T> {
    fn literal(&self) -> String {
        let mut text = String::from("{");
        for (at, element) in self.iter().enumerate() {
            if at > 0 {
                text.push(',');
            }
            element.write(&mut text);
        }
        text + "}"
    }
}

/// An element of an array.
pub(super) trait Element {
    fn write(&self, text: &mut String);
}

macro_rules! unquoted {
    ($($it:ty),*) => {$(
        impl Element for $it {
            fn write(&self, text: &mut String) {
                write!(text, "{self}").expect("writing to a String cannot fail");
            }
        }
    )*};
}
unquoted!(bool, i32, i64);

macro_rules! quoted {
    ($($it:ty),*) => {$(
        impl Element for $it {
            fn write(&self, text: &mut String) {
                text.extend(["\"", &self.replace('\\', "\\\\").replace('"', "\\\""), "\""]);
            }
        }
    )*};
}
quoted!(&str, String, std::borrow::Cow<'_, str>);

impl Element for &[u8] {
    fn write(&self, text: &mut String) {
        let digit = |it: u8| char::from(b"0123456789abcdef"[usize::from(it)]);
        *text += r"\\x";
        text.extend(self.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]));
    }
}

impl<T: Element> Element for Option<T> {
    fn write(&self, text: &mut String) {
        match self {
            Some(element) => element.write(text),
            None => *text += "NULL",
        }
    }
}
