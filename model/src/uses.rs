//! The entries of `agents.uses`: which method of which agent type reserves how much of which quota.

use crate::InvalidValue;
use crate::ids::is_name;
use std::str::FromStr;

/// The forms of an entry, in words.
pub const ACCEPTED: &str =
    "entries TYPE.METHOD=QUOTA:AMOUNT with an amount of 1 or more, or TYPE.METHOD=none; METHOD may be `*`";

/// An amount of one quota.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cost {
    /// The quota's name.
    pub resource: String,
    /// How much.
    pub amount: u64,
}

/// One entry, parsed from text such as `mailer.send=openai:1`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaUse {
    /// `TYPE.METHOD`. Both may contain dots, so splitting it takes the list of types.
    pub target: String,
    /// What each call reserves. `None` says that the method is free.
    pub cost: Option<Cost>,
}

impl FromStr for QuotaUse {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        parse(text.trim()).ok_or_else(|| InvalidValue::new("agents.uses", text, ACCEPTED))
    }
}

fn parse(text: &str) -> Option<QuotaUse> {
    let (target, cost) = text.split_once('=')?;
    let (kind, method) = target.rsplit_once('.')?;
    let cost = match cost.split_once(':') {
        Some((resource, amount)) if is_name(resource) => {
            Some(Cost { resource: resource.to_owned(), amount: amount.parse().ok().filter(|amount| *amount > 0)? })
        }
        None if cost == "none" => None,
        _ => return None,
    };
    (is_name(kind) && (is_name(method) || method == "*")).then(|| QuotaUse { target: target.to_owned(), cost })
}
