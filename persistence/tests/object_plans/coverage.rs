//! Checks that the measured calls leave nothing out, by comparing them with the source.
//!
//! `objects distribute` is not compared, because it must read every row.

use super::database::{Backend, Database};
use super::make_all_calls;
use std::fs;
use std::path::{Path, PathBuf};

/// The tables that grow with a service's data.
const LARGE_TABLES: [&str; 10] = [
    "objects",
    "results",
    "lives",
    "ended_lives",
    "stored_entries",
    "messages",
    "outcomes",
    "begun_work",
    "crash_marks",
    "inbox",
];
/// The async functions of the stores and of the inspector that read no table.
const WITHOUT_STATEMENT: [&str; 5] = ["open", "open_copy", "open_with_timeout", "refuses_password", "find_effects"];

/// The files that are directly in `folder`, which is below the source of objects.
fn files(folder: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/objects").join(folder)).unwrap();
    entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_file()).collect()
}

/// The lines of `file`, without its comments and its tests.
fn code(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).unwrap();
    let lines = text.lines().map(str::trim).take_while(|line| *line != "#[cfg(test)]");
    lines.filter(|line| !line.starts_with("//") && !line.starts_with("--")).map(str::to_owned).collect()
}

/// `sql` without what differs between the source and the server: white space, the numbers of parameters, and what a
/// partition adds.
fn normalized(sql: &str) -> String {
    let sql = sql.replace("ON CONFLICT (partition, ", "ON CONFLICT (");
    sql.replace(|it: char| it.is_whitespace() || it.is_ascii_digit() || it == '@', "")
}

fn names_large_table(sql: &str) -> bool {
    let words = Vec::from_iter(sql.split(|it: char| !it.is_ascii_alphanumeric() && it != '_'));
    words.windows(2).any(|it| ["FROM", "INTO", "UPDATE", "JOIN"].contains(&it[0]) && LARGE_TABLES.contains(&it[1]))
}

/// The pieces of SQL in `file` that name a large table. A piece ends with its line, its string or a placeholder.
fn pieces_of_sql(file: &Path) -> Vec<String> {
    let lines = code(file);
    let pieces = lines.iter().flat_map(|line| line.split(['"', '\\', '{', '}']));
    pieces.filter(|piece| names_large_table(piece)).map(str::to_owned).collect()
}

#[tokio::test]
async fn every_statement_on_a_large_table_is_measured() {
    let mut measured = String::new();
    for backend in [Backend::Postgres, Backend::Partitions] {
        let database = Database::start(backend).await;
        make_all_calls(&database, 0).await;
        measured.extend(database.statements.take().iter().map(|sql| normalized(sql)));
    }

    let mut sources = [files("postgres"), files("inspect")].concat();
    sources.extend(files("").into_iter().filter(|file| file.ends_with("columns.rs")));
    let pieces = Vec::from_iter(sources.iter().flat_map(|file| pieces_of_sql(file)));
    assert!(pieces.len() > 100, "only {} pieces of SQL were found", pieces.len());

    let missed = Vec::from_iter(pieces.iter().filter(|piece| !measured.contains(&normalized(piece))));
    assert!(missed.is_empty(), "add calls to owner.rs or operator.rs that run these: {missed:#?}");
}

#[test]
fn every_call_of_the_store_and_of_the_inspector_is_measured() {
    let declared = |files: Vec<PathBuf>, prefix: &str| {
        let lines = Vec::from_iter(files.iter().flat_map(|file| code(file)));
        let names = lines.iter().filter_map(|line| line.strip_prefix(prefix)?.split(['(', '<']).next());
        Vec::from_iter(names.filter(|name| !WITHOUT_STATEMENT.contains(name)).map(str::to_owned))
    };
    let has_trait = |file: &PathBuf| code(file).iter().any(|line| line.starts_with("pub trait "));
    let of_store = declared(files("").into_iter().filter(has_trait).collect(), "async fn ");
    let of_inspector = declared(files("inspect"), "pub async fn ");

    for (names, calls) in [(of_store, include_str!("owner.rs")), (of_inspector, include_str!("operator.rs"))] {
        assert!(names.len() > 10, "only {names:?} were found");
        let missed = Vec::from_iter(names.iter().filter(|name| !calls.contains(&format!(".{name}("))));
        assert!(missed.is_empty(), "add calls of these to owner.rs or operator.rs: {missed:?}");
    }
}
