//! The arguments of a method, which travel as a JSON array.

use crate::{CodecError, format};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use std::sync::Arc;

/// The arguments of a [`Method`](crate::Method): a tuple of 0 to 8 serde types, such as `()`, `(u32,)` or `(String, u32)`.
///
/// A missing argument is read as `null`, so a new release may add an `Option` at the end.
pub trait Args: sealed::Codec + Send + 'static {}

pub(super) mod sealed {
    pub trait Codec: Sized {
        fn encode(&self) -> Result<String, String>;
        fn decode(text: &str) -> Result<Self, String>;
    }
}

fn array(arguments: &[Result<Arc<str>, CodecError>]) -> Result<String, String> {
    let numbered = arguments.iter().zip(1..);
    let texts = numbered.map(|(text, number)| text.as_deref().map_err(|why| format!("argument {number}: {why}")));
    Ok(format!("[{}]", texts.collect::<Result<Vec<_>, _>>()?.join(",")))
}

fn split(text: &str, most: usize) -> Result<Vec<&RawValue>, String> {
    let given: Vec<_> = serde_json::from_str(text).map_err(|why| format!("args: expected a JSON array: {why}"))?;
    let count = given.len();
    if count > most {
        return Err(format!("argument {}: it takes {most}, and got {count}", most + 1));
    }
    Ok(given)
}

fn argument<V: DeserializeOwned>(given: &[&RawValue], index: usize) -> Result<V, String> {
    match given.get(index) {
        Some(text) => serde_json::from_str(text.get()).map_err(|why| format!("argument {}: {why}", index + 1)),
        None => serde_json::from_str("null").map_err(|_| format!("argument {}: it is missing", index + 1)),
    }
}

/// Calls `$implement` for each number of arguments, with the type and the index of each.
macro_rules! for_each_arity {
    ($implement:ident) => {
        $implement!(0;);
        $implement!(1; A0 0);
        $implement!(2; A0 0, A1 1);
        $implement!(3; A0 0, A1 1, A2 2);
        $implement!(4; A0 0, A1 1, A2 2, A3 3);
        $implement!(5; A0 0, A1 1, A2 2, A3 3, A4 4);
        $implement!(6; A0 0, A1 1, A2 2, A3 3, A4 4, A5 5);
        $implement!(7; A0 0, A1 1, A2 2, A3 3, A4 4, A5 5, A6 6);
        $implement!(8; A0 0, A1 1, A2 2, A3 3, A4 4, A5 5, A6 6, A7 7);
    };
}
pub(super) use for_each_arity;

macro_rules! implement_args {
    ($count:literal; $($arg:ident $index:tt),*) => {
        impl<$($arg: Serialize + DeserializeOwned + Send + 'static),*> Args for ($($arg,)*) {}

        impl<$($arg: Serialize + DeserializeOwned),*> sealed::Codec for ($($arg,)*) {
            fn encode(&self) -> Result<String, String> {
                array(&[$(format::encode(&self.$index)),*])
            }

            fn decode(text: &str) -> Result<Self, String> {
                let _given = split(text, $count)?;
                Ok(($(argument::<$arg>(&_given, $index)?,)*))
            }
        }
    };
}
for_each_arity!(implement_args);
