//! Judges what a statement has read, by the plan that PostgreSQL's `auto_explain` has logged for it.

use serde_json::Value;

/// The most rows that one scan may read. The calls ask for about ten.
const MAX_ROWS: f64 = 200.0;
/// The most blocks that a scan may read for each row and for each lookup, and beyond those. A scan that needs more steps
/// over entries of an index, which no count of rows shows.
const BLOCKS_FOR_EACH: f64 = 6.0;
const SPARE_BLOCKS: f64 = 100.0;

/// The further rows of one table that a call is known to read, because no index has what it looks for.
#[derive(Clone, Copy, Default)]
pub struct Allowance {
    pub table: &'static str,
    pub rows: u64,
}

impl Allowance {
    /// What reading those rows costs on SQLite. Each message needs a page of its own, because their ids are scattered.
    pub fn bytes(self) -> u64 {
        self.rows * if self.table == "messages" { 4200 } else { 40 }
    }
}

/// A statement that has run, with its plan.
pub struct Explained {
    pub sql: String,
    plan: Value,
}

impl Explained {
    /// The statements in a part of the server's log.
    pub fn all_in(log: &str) -> Vec<Self> {
        let parse = |entry: &str| {
            let mut values = serde_json::Deserializer::from_str(entry).into_iter::<Value>();
            let mut explained = values.next().unwrap().unwrap();
            Self { sql: explained["Query Text"].as_str().unwrap().to_owned(), plan: explained["Plan"].take() }
        };
        log.split(" ms  plan:\n").skip(1).map(parse).collect()
    }

    /// Describes each scan that has read too much.
    pub fn excesses(&self, allowance: Allowance) -> Vec<String> {
        let mut excesses = Vec::new();
        let mut nodes = vec![&self.plan];
        while let Some(node) = nodes.pop() {
            nodes.extend(children(node));
            excesses.extend(excess(node, allowance));
        }
        excesses
    }
}

fn children(node: &Value) -> impl Iterator<Item = &Value> {
    node["Plans"].as_array().into_iter().flatten()
}

fn number(node: &Value, field: &str) -> f64 {
    node[field].as_f64().unwrap_or(0.0)
}

/// The blocks that a node has read, together with the nodes below it.
fn blocks(node: &Value) -> f64 {
    number(node, "Shared Hit Blocks") + number(node, "Shared Read Blocks")
}

fn excess(node: &Value, allowance: Allowance) -> Option<String> {
    let sort = node["Node Type"].as_str()?;
    let table = node["Relation Name"].as_str()?;
    if !sort.ends_with("Scan") || table.starts_with("pg_") {
        return None;
    }

    let lookups = number(node, "Actual Loops");
    let rows = lookups * (number(node, "Actual Rows") + number(node, "Rows Removed by Filter"));
    let own_blocks = blocks(node) - children(node).map(blocks).sum::<f64>();

    // The table of a partition has a suffix.
    let is_allowed = table.trim_end_matches(|it: char| it == '_' || it.is_ascii_digit()) == allowance.table;
    let max_rows = MAX_ROWS + if is_allowed { allowance.rows as f64 } else { 0.0 };
    if rows <= max_rows && own_blocks <= SPARE_BLOCKS + BLOCKS_FOR_EACH * (rows + lookups) {
        return None;
    }

    let source = node["Index Name"].as_str().unwrap_or(table);
    let condition = node["Index Cond"].as_str().unwrap_or("no condition");
    let filter = node["Filter"].as_str().unwrap_or("no filter");
    Some(format!("{sort} of {source} has read {rows} rows and {own_blocks} blocks, with {condition} and {filter}"))
}
