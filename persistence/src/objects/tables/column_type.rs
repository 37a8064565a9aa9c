//! Checks a value against the type of its column, and refuses one that would not arrive as it was given (X1).
//!
//! A database rounds a decimal, cuts a time to its precision, or drops an offset, and reports none of that. SQLite stores
//! anything in any column. So both get only values that have passed the same checks here, and a test on SQLite meets
//! the refusals of PostgreSQL.

use super::Value;
use super::decimal::Decimal;
use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime};
use std::ops::RangeInclusive;

/// PostgreSQL keeps times in microseconds.
const MAX_FRACTION_DIGITS: i64 = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    Postgres,
    Sqlite,
}

/// A value that fits its column.
#[derive(Debug, Clone, PartialEq)]
pub enum Cell {
    Null,
    /// Also a boolean, as 0 or 1.
    Integer(i64),
    Real(f64),
    Text(String),
    Bytes(Vec<u8>),
    Array(Vec<Cell>),
}

/// Why a column cannot take a value. It does not quote the value, which may be private.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub enum Misfit {
    #[error("it cannot hold {0}")]
    OtherType(&'static str),
    #[error("expected {0}")]
    Expected(&'static str),
    #[error("it cannot hold a NUL character")]
    Nul,
    #[error("the text has {0} characters")]
    Length(i64),
    #[error("the number is out of its range, or would be rounded")]
    Rounded,
    #[error("it keeps {0} digits of a second; round the time first")]
    Fraction(i64),
    #[error("the lists in an array must be equally long, and not empty")]
    Ragged,
}

/// Whether a column's timestamps have an offset from UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Zone {
    Required,
    /// The column has none. A time in UTC loses nothing there, and is what ORMs store.
    UtcOrNone,
    /// SQLite's `DATETIME`, which ORMs declare for both.
    Any,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ColumnType {
    Bool,
    Integer(RangeInclusive<i64>),
    /// With its precision and scale, if it has them.
    Numeric(Option<(i64, i64)>),
    Real,
    Double,
    /// With the allowed numbers of characters.
    Text(RangeInclusive<i64>),
    Bytes,
    Json,
    Uuid,
    Date,
    Time {
        digits: i64,
    },
    Timestamp {
        digits: i64,
        zone: Zone,
    },
    /// With its labels.
    Enum(Vec<String>),
    Array(Box<ColumnType>),
    /// Any other type of PostgreSQL. It takes text, which the server parses.
    Other,
    /// A column of SQLite without a known type.
    Any,
}

impl ColumnType {
    /// The type with this name, such as `numeric(10,2)`. An enum, or an array of one, has its `labels`.
    pub fn of(name: &str, labels: &[String], dialect: Dialect) -> Self {
        if let Some(element) = name.strip_suffix("[]") {
            return Self::Array(Box::new(Self::of(element, labels, dialect)));
        }
        if !labels.is_empty() {
            return Self::Enum(labels.to_vec());
        }

        // The numbers may stand in the middle, as in `timestamp(3) with time zone`.
        let name = name.to_lowercase();
        let (before, rest) = name.split_once('(').unwrap_or((&name, ")"));
        let (numbers, after) = rest.split_once(')').unwrap_or((rest, ""));
        let mut numbers = numbers.split(',').filter_map(|it| it.trim().parse::<i64>().ok());
        let first = numbers.next();
        let second = numbers.next();
        let digits = first.unwrap_or(MAX_FRACTION_DIGITS);

        let is_postgres = dialect == Dialect::Postgres;
        match format!("{}{after}", before.trim()).as_str() {
            "boolean" | "bool" => Self::Bool,
            "smallint" => Self::Integer(i16::MIN.into()..=i16::MAX.into()),
            "integer" if is_postgres => Self::Integer(i32::MIN.into()..=i32::MAX.into()),
            "bigint" | "integer" | "int" => Self::Integer(i64::MIN..=i64::MAX),
            "numeric" | "decimal" => Self::Numeric(first.map(|precision| (precision, second.unwrap_or(0)))),
            "real" if is_postgres => Self::Real,
            "double precision" | "double" | "float" | "real" => Self::Double,
            "text" | "character varying" | "varchar" => Self::Text(0..=first.unwrap_or(i64::MAX)),
            // PostgreSQL would pad a shorter text with spaces.
            "character" if is_postgres => Self::Text(first.unwrap_or(0)..=first.unwrap_or(i64::MAX)),
            "bytea" | "blob" => Self::Bytes,
            "json" | "jsonb" => Self::Json,
            "uuid" => Self::Uuid,
            "date" => Self::Date,
            "time" | "time without time zone" => Self::Time { digits },
            "timestamptz" | "timestamp with time zone" => Self::Timestamp { digits, zone: Zone::Required },
            "timestamp" | "timestamp without time zone" => Self::Timestamp { digits, zone: Zone::UtcOrNone },
            "datetime" => Self::Timestamp { digits, zone: Zone::Any },
            _ if is_postgres => Self::Other,
            _ => Self::Any,
        }
    }

    /// Converts `value` for a column of this type.
    ///
    /// # Errors
    /// The value would not arrive as it is.
    pub fn convert(&self, value: &Value, dialect: Dialect) -> Result<Cell, Misfit> {
        if matches!(value, Value::Text(text) if text.contains('\0')) {
            return Err(Misfit::Nul);
        }

        let refusal = Misfit::OtherType(value.description());
        match (self, value) {
            (_, Value::Null) => Ok(Cell::Null),
            (Self::Bool | Self::Any, Value::Bool(value)) => Ok(Cell::Integer((*value).into())),
            (Self::Bytes | Self::Any, Value::Bytes(bytes)) => Ok(Cell::Bytes(bytes.clone())),
            (Self::Json, _) => json(value.json().ok_or(Misfit::OtherType("bytes"))?),
            (Self::Array(element), Value::List(items)) => {
                let array = element.convert_array(items, dialect)?;
                // SQLite has no arrays.
                if dialect == Dialect::Sqlite { Self::Json.convert(value, dialect) } else { Ok(array) }
            }
            (
                Self::Integer(_) | Self::Numeric(_) | Self::Real | Self::Double,
                Value::Number(text) | Value::Text(text),
            )
            | (Self::Any, Value::Number(text)) => self.convert_number(text, dialect),
            (_, Value::Text(text)) => self.convert_text(text).unwrap_or(Err(refusal)),
            _ => Err(refusal),
        }
    }

    /// Converts the items of an array of this type. Lists among them are further dimensions.
    fn convert_array(&self, items: &[Value], dialect: Dialect) -> Result<Cell, Misfit> {
        let mut cells = Vec::with_capacity(items.len());
        for item in items {
            if let Value::List(inner) = item
                && *self != Self::Json
            {
                cells.push(self.convert_array(inner, dialect)?);
            } else {
                cells.push(self.convert(item, dialect)?);
            }
        }

        let first = cells.first().map(dimensions).unwrap_or_default();
        if first.contains(&0) || cells.iter().any(|cell| dimensions(cell) != first) {
            return Err(Misfit::Ragged);
        }
        Ok(Cell::Array(cells))
    }

    fn convert_number(&self, text: &str, dialect: Dialect) -> Result<Cell, Misfit> {
        let number = Decimal::parse(text).ok_or(Misfit::Expected("a finite number"))?;
        let integer = number.as_integer();
        let double = || number.as_float().map(Cell::Real);

        let cell = match (self, dialect) {
            (Self::Integer(range), _) => integer.filter(|it| range.contains(it)).map(Cell::Integer),
            (Self::Numeric(Some((precision, scale))), _) if !number.fits(*precision, *scale) => None,
            (Self::Numeric(_), Dialect::Postgres) => Some(Cell::Text(text.to_owned())),
            (Self::Real, _) => number.as_float::<f32>().and_then(|_| double()),
            (Self::Double, _) => double(),
            // SQLite has only integers and doubles.
            _ => integer.map(Cell::Integer).or_else(double),
        };
        cell.ok_or(Misfit::Rounded)
    }

    /// `None` if this type takes no text.
    fn convert_text(&self, text: &str) -> Option<Result<Cell, Misfit>> {
        let checked = match self {
            Self::Text(lengths) => check_length(text, lengths),
            Self::Uuid => return Some(uuid(text)),
            Self::Date => expect(text.parse::<NaiveDate>().is_ok(), "a date such as 2030-01-31"),
            Self::Time { digits } => {
                expect(text.parse::<NaiveTime>().is_ok(), "a time such as 23:59:00, without an offset")
                    .and_then(|()| check_fraction(text, *digits))
            }
            Self::Timestamp { digits, zone } => check_zone(text, *zone).and_then(|()| check_fraction(text, *digits)),
            Self::Enum(labels) => expect(labels.iter().any(|label| label == text), "one of the enum's labels"),
            Self::Other | Self::Any => Ok(()),
            Self::Bool
            | Self::Integer(_)
            | Self::Numeric(_)
            | Self::Real
            | Self::Double
            | Self::Bytes
            | Self::Json
            | Self::Array(_) => return None,
        };
        Some(checked.map(|()| Cell::Text(text.to_owned())))
    }
}

/// The length of each dimension of an array. Any other cell has none.
fn dimensions(mut cell: &Cell) -> Vec<usize> {
    let mut lengths = Vec::new();
    while let Cell::Array(items) = cell {
        lengths.push(items.len());
        let Some(first) = items.first() else { break };
        cell = first;
    }
    lengths
}

fn expect(is_so: bool, what: &'static str) -> Result<(), Misfit> {
    if is_so { Ok(()) } else { Err(Misfit::Expected(what)) }
}

fn json(text: String) -> Result<Cell, Misfit> {
    // `jsonb` refuses this escape, and the operators of `json` fail on it.
    if text.contains(r"\u0000") && text.replace(r"\\", "").contains(r"\u0000") {
        return Err(Misfit::Nul);
    }
    Ok(Cell::Text(text))
}

fn uuid(text: &str) -> Result<Cell, Misfit> {
    let id = uuid::Uuid::try_parse(text).map_err(|_| Misfit::Expected("a UUID"))?;
    Ok(Cell::Text(id.to_string()))
}

fn check_length(text: &str, lengths: &RangeInclusive<i64>) -> Result<(), Misfit> {
    let length = i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
    if lengths.contains(&length) { Ok(()) } else { Err(Misfit::Length(length)) }
}

fn check_zone(text: &str, zone: Zone) -> Result<(), Misfit> {
    let offset = DateTime::parse_from_rfc3339(text).ok().map(|time| time.offset().local_minus_utc());
    let is_local = text.parse::<NaiveDateTime>().is_ok();
    match zone {
        Zone::Required => expect(offset.is_some(), "a time with an offset, such as 2030-01-31T23:59:00Z"),
        Zone::UtcOrNone => expect(is_local || offset == Some(0), "a time in UTC or without an offset"),
        Zone::Any => expect(is_local || offset.is_some(), "a time such as 2030-01-31T23:59:00Z"),
    }
}

/// Checks that the seconds of a time have at most so many `digits` after the point.
fn check_fraction(text: &str, digits: i64) -> Result<(), Misfit> {
    let after_point = text.split_once('.').map_or("", |(_, rest)| rest);
    let fraction = after_point.split(|it: char| !it.is_ascii_digit()).next().unwrap_or_default();
    if i64::try_from(fraction.trim_end_matches('0').len()).is_ok_and(|found| found <= digits) {
        return Ok(());
    }
    Err(Misfit::Fraction(digits))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(type_name: &str, value: &str, dialect: Dialect) -> Result<Cell, Misfit> {
        ColumnType::of(type_name, &[], dialect).convert(&serde_json::from_str(value).unwrap(), dialect)
    }

    #[test]
    fn x1_both_databases_refuse_the_same_values() {
        for (type_name, fits, refused) in [
            ("bigint", "-9223372036854775808", "9223372036854775808"),
            ("bigint", "3.0", "3.5"),
            ("bigint", r#""1e3""#, r#"" 1""#),
            ("smallint", "32767", "32768"),
            ("numeric(5,2)", r#""999.990""#, r#""1.005""#),
            ("numeric(5,2)", "0.00", "1000"),
            ("numeric", r#""1E+3""#, r#""NaN""#),
            ("double precision", "0.1", "9007199254740993"),
            ("double precision", "1e308", "1e309"),
            ("text", r#""a'\"""#, r#""a\u0000""#),
            ("text", "null", "1"),
            ("character varying(2)", r#""äö""#, r#""ab ""#),
            ("boolean", "true", "1"),
            ("bytea", r#"{"bytes":"AA=="}"#, r#""AA==""#),
            ("jsonb", r#"{"json":{"a":"\\u0000"}}"#, r#"{"json":{"a":"\u0000"}}"#),
            ("json", r#"[1,"a"]"#, r#"[{"bytes":""}]"#),
            ("uuid", r#""67e55044-10b1-426f-9247-bb680e5fe0c8""#, r#""67e55044""#),
            ("date", r#""2030-01-31""#, r#""2030-01-31T10:00:00""#),
            ("time without time zone", r#""10:00:00.5""#, r#""10:00:00+01:00""#),
            ("timestamp with time zone", r#""2030-01-31T10:00:00+01:00""#, r#""2030-01-31T10:00:00""#),
            ("timestamp with time zone", r#""2030-01-31T10:00:00.123456000Z""#, r#""2030-01-31T10:00:00.1234567Z""#),
            ("timestamp(0) with time zone", r#""2030-01-31T10:00:00.000Z""#, r#""2030-01-31T10:00:00.5Z""#),
            ("timestamp without time zone", r#""2030-01-31T10:00:00Z""#, r#""2030-01-31T10:00:00+01:00""#),
            ("timestamp without time zone", r#""2030-01-31T10:00:00""#, r#""now""#),
            ("bigint[]", "[[1,null],[2,3]]", "[[1],[2,3]]"),
            ("bigint[]", "[]", "[[]]"),
            ("character varying(1)[]", r#"["a"]"#, r#"["ab"]"#),
        ] {
            for dialect in [Dialect::Postgres, Dialect::Sqlite] {
                assert!(convert(type_name, fits, dialect).is_ok(), "{type_name} {fits} {dialect:?}");
                assert!(convert(type_name, refused, dialect).is_err(), "{type_name} {refused} {dialect:?}");
            }
        }
    }

    #[test]
    fn x1_each_database_refuses_what_only_it_would_change() {
        for (type_name, value, refuser) in [
            ("real", "0.123456789", Dialect::Postgres),
            ("character(3)", r#""ab""#, Dialect::Postgres),
            ("integer", "2147483648", Dialect::Postgres),
            ("numeric", r#""0.12345678901234567890""#, Dialect::Sqlite),
        ] {
            for dialect in [Dialect::Postgres, Dialect::Sqlite] {
                assert_eq!(convert(type_name, value, dialect).is_err(), dialect == refuser, "{type_name} {dialect:?}");
            }
        }
    }
}
