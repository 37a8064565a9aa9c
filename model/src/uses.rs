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
pub struct QuotaUse {
    /// `TYPE.METHOD`. Both names may contain dots, so splitting it requires the list of agent types.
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
    let is_method = is_name(method) || method == "*";
    if !is_name(kind) || !is_method {
        return None;
    }

    let cost = if cost == "none" { None } else { Some(parse_cost(cost)?) };
    Some(QuotaUse { target: target.to_owned(), cost })
}

/// Parses `QUOTA:AMOUNT`.
fn parse_cost(text: &str) -> Option<Cost> {
    let (resource, amount) = text.split_once(':')?;
    let amount: u64 = amount.parse().ok()?;
    if !is_name(resource) || amount == 0 {
        return None;
    }
    Some(Cost { resource: resource.to_owned(), amount })
}
