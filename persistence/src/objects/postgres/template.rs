//! SQL with optional parts, between the lines `-- #if NAME`, `-- #else` and `-- #end`.

use super::Statement;
use super::literal::Literal;
use sqlx::postgres::PgRow;
use sqlx::{Encode, FromRow, Postgres, Type, query_as};
use std::collections::BTreeSet;

/// A template with some of its parts. The parameters that those use are numbered anew.
pub(super) struct Variant {
    sql: String,
    /// By their numbers in the template.
    used: BTreeSet<usize>,
}

/// Takes every parameter of the template in order, and binds those that a variant uses.
pub(super) struct Binder<'a, T> {
    pub statement: Statement<'a, T>,
    used: &'static BTreeSet<usize>,
    taken: usize,
    as_text: bool,
}

/// The number with which `text` begins, and the rest.
fn parameter(text: &str) -> (usize, &str) {
    let rest = text.trim_start_matches(|it: char| it.is_ascii_digit());
    (text[..text.len() - rest.len()].parse().expect("a number follows each $"), rest)
}

impl Variant {
    pub fn of(template: &str, has: impl Fn(&str) -> bool) -> Self {
        let (mut text, mut conditions) = (String::new(), Vec::new());
        for line in template.lines().map(str::trim) {
            match (line, line.strip_prefix("-- #if ")) {
                (_, Some(part)) => conditions.push(has(part)),
                ("-- #else", _) => *conditions.last_mut().expect("it follows an #if") ^= true,
                ("-- #end", _) => _ = conditions.pop(),
                _ if line.starts_with("--") || conditions.contains(&false) => {}
                _ => text.extend([line, "\n"]),
            }
        }
        let mut pieces = text.split('$');
        let (mut sql, parameters) = (pieces.next().unwrap_or_default().to_owned(), pieces.map(parameter));
        let used = BTreeSet::from_iter(parameters.clone().map(|(number, _)| number));
        sql.extend(parameters.map(|(number, rest)| format!("${}{rest}", used.range(..=number).count())));
        Self { sql, used }
    }

    /// Set `as_text` for a partition, whose function `run` takes text. Otherwise a node of Citus parses each array and
    /// prints it again, which costs a tenth of a small write.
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
