//! Tells the failures of the user's tables and constraints from those of the database.

use super::describe::{Described, denied};
use crate::cause::Cause;
use crate::objects::tables::{ConstraintSort, RowError, TableFault, Trouble, Violation};
use crate::postgres::Failed;
use crate::postgres::causes::cause_of;
use crate::postgres::error::{DENIED, LOCK_NOT_AVAILABLE, UNIQUE_VIOLATION, refused};
use sqlx::postgres::PgDatabaseError;

const DEADLOCK: &str = "40P01";
const TIMED_OUT: &str = "57014";

fn said(failed: &Failed) -> Option<&PgDatabaseError> {
    let Failed::Sql(error) = failed else { return None };
    if refused(failed) { error.as_database_error()?.try_downcast_ref() } else { None }
}

/// The user's constraint that a statement has violated. `table` is named if the server names none, as for a domain.
pub(in super::super) fn violation(failed: &Failed, table: &str) -> Option<Violation> {
    let said = said(failed)?;
    let sort = match said.code() {
        UNIQUE_VIOLATION => ConstraintSort::Unique,
        "23001" | "23503" => ConstraintSort::ForeignKey,
        "23502" => ConstraintSort::NotNull,
        "23P01" => ConstraintSort::Exclusion,
        code if code.starts_with("23") => ConstraintSort::Check,
        _ => return None,
    };

    let constraint = if sort == ConstraintSort::NotNull { said.column() } else { said.constraint() };
    let constraint = constraint.unwrap_or_default();
    let is_our_schema = matches!(said.schema(), Some("leasehold_objects" | "leasehold_partitions"));
    let is_users_on_objects = said.table().is_some_and(|it| it.starts_with("objects")) && !is_our_name(constraint);
    if is_our_schema && !is_users_on_objects {
        return None;
    }

    let table = match said.schema().zip(said.table()) {
        Some((schema, table)) => format!("{schema}.{table}"),
        None => table.to_owned(),
    };
    Some(Violation { table, constraint: constraint.to_owned(), sort })
}

/// Whether this is the name of one of our own constraints on the table of objects, or on a partition of it.
fn is_our_name(constraint: &str) -> bool {
    let is_primary_key = constraint.starts_with("objects") && constraint.contains("_pkey");
    is_primary_key || ["objects_check", "objects_version_check", "objects_alarm_at_check"].contains(&constraint)
}

/// What a failed statement on `table` means. `None` if the database is at fault, and not the table.
pub(super) fn row_error(failed: &Failed, table: &Described) -> Option<RowError> {
    let said = said(failed)?;
    let name = &table.shape.table.name;
    if let Some(violation) = violation(failed, &name.to_string()) {
        return Some(violation.into());
    }

    let fault = |trouble, why: &str| Some(TableFault { table: name.clone(), trouble, why: why.to_owned() }.into());
    let code = said.code();
    match (code, cause_of(failed)) {
        (LOCK_NOT_AVAILABLE | DEADLOCK, _) => fault(Trouble::RowLocked, "another transaction has locked a row"),
        (TIMED_OUT, _) => Some(TableFault::slow(name).into()),
        // Only an error within a function has a context. It may have any code, as when the trigger calls another server.
        _ if said.r#where().is_some() => fault(Trouble::Trigger, &format!("a trigger has failed: {failed}")),
        (_, Some(Cause::RowSecurity)) => {
            fault(Trouble::Unusable, &format!("{failed}; let the role own the table, or give it BYPASSRLS"))
        }
        (_, Some(_)) => None,
        _ if ["08", "53", "57", "58"].iter().any(|class| code.starts_with(class)) => None,
        (DENIED, _) => Some(denied(&table.shape.table, &table.grants).into()),
        _ if code.starts_with("22") || code.starts_with("54") => {
            Some(RowError::Value(format!("table {name}: {failed}")))
        }
        _ => fault(Trouble::Unusable, &failed.to_string()),
    }
}
