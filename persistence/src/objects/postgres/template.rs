//! Templates of SQL, whose optional parts stand between the lines `-- #if NAME`, `-- #else` and `-- #end`.
//!
//! A [`Variant`] is a template with some of those parts. It has no comment lines, so comments cost nothing at the
//! server. Its parameters are renumbered without gaps, and a [`Binder`] binds only those that the variant uses.

use super::Statement;
use super::literal::Literal;
use sqlx::postgres::PgRow;
use sqlx::{Encode, FromRow, Postgres, Type, query_as};
use std::collections::BTreeSet;

/// A template with some of its parts.
pub(super) struct Variant {
    sql: String,
    /// The parameters that `sql` uses, by their numbers in the template.
    used: BTreeSet<usize>,
}

/// Takes every parameter of the template in order, and binds those that a variant uses.
pub(super) struct Binder<'a, T> {
    pub statement: Statement<'a, T>,
    used: &'static BTreeSet<usize>,
    /// How many parameters of the template it has taken so far.
    taken: usize,
    as_text: bool,
}

/// The number with which `text` begins, and the rest.
fn parameter(text: &str) -> (usize, &str) {
    let rest = text.trim_start_matches(|it: char| it.is_ascii_digit());
    (text[..text.len() - rest.len()].parse().expect("a number follows each $"), rest)
}

/// The lines of `template` that are outside optional parts, or in parts that `has` selects. Comment lines are dropped.
fn select_lines(template: &str, has: impl Fn(&str) -> bool) -> String {
    let mut text = String::new();
    // For each `#if` that is open, whether its current branch is selected.
    let mut conditions: Vec<bool> = Vec::new();
    for line in template.lines().map(str::trim) {
        if let Some(part) = line.strip_prefix("-- #if ") {
            conditions.push(has(part));
        } else if line == "-- #else" {
            let condition = conditions.last_mut().expect("it follows an #if");
            *condition = !*condition;
        } else if line == "-- #end" {
            conditions.pop();
        } else if !line.starts_with("--") && !conditions.contains(&false) {
            text.extend([line, "\n"]);
        }
    }
    text
}

impl Variant {
    /// The variant of `template` with the parts whose names `has` accepts.
    pub fn of(template: &str, has: impl Fn(&str) -> bool) -> Self {
        let text = select_lines(template, has);
        let mut pieces = text.split('$');
        let mut sql = pieces.next().unwrap_or_default().to_owned();
        let parameters = Vec::from_iter(pieces.map(parameter));
        let used = BTreeSet::from_iter(parameters.iter().map(|(number, _)| *number));

        // A parameter's new number is its rank among those that are used.
        for (number, rest) in parameters {
            let rank = used.range(..=number).count();
            sql += &format!("${rank}{rest}");
        }
        Self { sql, used }
    }

    /// Begins to bind the parameters. Set `as_text` for a partition, because its SQL function `run` takes text. Without
    /// it, a Citus node would parse each array only to print it as text again, which costs a tenth of the time of a
    /// small write.
    pub fn binder<'a, T: for<'r> FromRow<'r, PgRow>>(&'static self, as_text: bool) -> Binder<'a, T> {
        Binder { statement: query_as(self.sql.as_str()), used: &self.used, taken: 0, as_text }
    }
}

impl<'a, T> Binder<'a, T> {
    pub fn bind(mut self, value: impl Encode<'a, Postgres> + Type<Postgres> + Literal + 'a) -> Self {
        self.taken += 1;
        if self.used.contains(&self.taken) {
            self.statement =
                if self.as_text { self.statement.bind(value.literal()) } else { self.statement.bind(value) };
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variant_has_only_its_parts_and_their_parameters() {
        let template = "$12\n-- #if a\n$1\n-- #if b\n$2\n-- #end\n-- #else\n-- $4\n$3 + $12\n-- #end";
        let Variant { sql, used } = Variant::of(template, |part| part == "b");
        assert_eq!((&*sql, used), ("$2\n$1 + $2\n", [3, 12].into()));
    }
}
