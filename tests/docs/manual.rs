//! The manual's steps fit together, and the messages and rule ids that are quoted exist.

use crate::{files, is_word, quoted, read};

/// `make trial NAME=wheel` runs the README's example.
#[test]
fn the_quickstart_has_the_readmes_program_and_commands() {
    let (readme, quickstart) = (read("README.md"), read("docs/start/quickstart.md"));
    let first_block = |fence| readme.split_once(fence).unwrap().1.split("```").next().unwrap();
    let program = first_block("```python\n");
    assert!(quickstart.contains(&format!("```python\n{program}```")), "the programs differ");

    let tables = first_block("```sql\n");
    assert!(quickstart.contains(&format!("```sql\n{tables}```")), "the tables differ");
    assert_eq!(tables, read("deploy/up/tables.sql"));

    for command in first_block("```sh\n").lines().map(|line| line.split('#').next().unwrap().trim()) {
        assert!(quickstart.contains(command), "the quickstart lacks: {command}");
    }
}

/// `make trial NAME=image`, `make trial NAME=kubernetes` and `make trial NAME=manual` run these files.
#[test]
fn the_deployment_guide_links_the_files_of_deploy_up() {
    let page = read("docs/deploy/units.md");
    for name in ["compose.yaml", "deployment.yaml", "statefulset.yaml", "tables.sql", "visits.service"] {
        assert!(page.contains(&format!("(../../deploy/up/{name})")), "no link to {name}");
    }
}

/// Checks that `file`, which the build compiles, has each Rust sample of `page`.
fn assert_compiled(page: &str, file: &str) {
    let bare = |code: &str| code.split_whitespace().collect::<String>();
    let compiled = bare(&read(file));
    let samples: Vec<_> = page.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert!(!samples.is_empty(), "{page}");

    for sample in samples {
        // The `impl` that a sample ends may go on in a later sample.
        let sample = sample.trim_end().trim_end_matches('}');
        assert!(compiled.contains(&bare(sample)), "{file} lacks:\n{sample}");
    }
}

/// `tests/system/objects/test_manual.py` runs the samples in the other languages.
#[test]
fn the_rust_samples_of_objects_are_compiled() {
    let mut pages = files(&[".md"]);
    pages.retain(|page| page.starts_with("docs/objects/"));
    let text: String = pages.iter().map(|page| read(page)).collect();
    assert_compiled(&text, "tests/system/objects/manual.rs");
}

/// `tests/system/objects/test_manual_live.py` runs the samples in the other languages.
#[test]
fn the_rust_samples_of_live_objects_are_compiled() {
    assert_compiled(&read("docs/live/rooms.md"), "tests/system/objects/manual_live.rs");
}

/// `tests/system/objects/test_manual_documents.py` runs the samples in the other languages.
#[test]
fn the_rust_samples_of_documents_are_compiled() {
    assert_compiled(&read("docs/live/documents.md"), "tests/system/objects/manual_documents.rs");
}

#[test]
fn every_example_of_our_style_is_in_the_code() {
    let bare = |code: &str| code.split_whitespace().collect::<String>();
    let sources: Vec<_> = files(&[".rs"]).iter().map(|file| bare(&read(file))).collect();
    let page = read("docs/internals/style.md");
    let samples: Vec<_> = page.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert!(!samples.is_empty());

    for sample in samples {
        let wanted = bare(sample);
        assert!(sources.iter().any(|source| source.contains(&wanted)), "no file has:\n{sample}");
    }
}

#[test]
fn the_first_service_in_rust_is_the_example() {
    let page = read("docs/languages/rust.md");
    let sample = page.split("```rust\n").nth(1).unwrap().split("```").next().unwrap();
    assert!(read("examples/first-service.rs").ends_with(sample));
}

#[test]
fn the_rust_samples_after_the_first_service_are_compiled() {
    let page = read("docs/languages/rust.md");
    let (_, after_first_sample) = page.split_once("```rust\n").unwrap();
    assert_compiled(after_first_sample, "tests/system/objects/manual.rs");
}

/// `tests/system/nginx/test_event_streams.py` runs the examples, and one sample, behind nginx.
#[test]
fn every_sample_and_example_of_an_event_stream_turns_off_the_buffering_of_nginx() {
    let is_shown = |file: &str| file.starts_with("docs/") || file.contains("examples/") || file.ends_with("README.md");
    let mut shown = files(&[".md", ".py", ".rs", ".ts", ".mjs"]);
    shown.retain(|file| is_shown(file) && !file.contains("node_modules/") && !file.contains("/build/examples/"));

    let mut streams = Vec::new();
    for file in shown {
        let text = read(&file).to_lowercase();
        // sse-starlette's `EventSourceResponse` sets the header by itself.
        for line in text.lines().filter(|line| line.contains("\"text/event-stream") || line.contains("sse::new(")) {
            streams.push(format!("{file}: {line}"));
        }
    }
    assert!(streams.len() >= 7, "{streams:#?}");

    streams.retain(|line| !line.contains("x-accel-buffering"));
    assert!(streams.is_empty(), "{streams:#?}");
}

#[test]
fn the_guide_for_separate_processes_starts_etcd_with_pre_vote() {
    assert!(read("docs/deploy/separate-processes.md").lines().any(|line| line == "ETCD_PRE_VOTE=true"));
}

#[test]
fn the_guides_passfile_has_a_line_for_each_host_of_its_urls() {
    let page = read("docs/deploy/separate-processes.md");
    let urls = page.split("postgres://leasehold@").skip(1);
    let hosts: Vec<_> = urls.flat_map(|rest| rest.split('/').next().unwrap().split(',')).collect();
    assert!(hosts.len() > 1, "{hosts:?}");
    for host in hosts {
        assert!(page.contains(&format!("{host}:leasehold:leasehold:")), "no line for {host}");
    }
}

#[test]
fn no_page_imports_generated_code_that_the_python_package_shadows() {
    let mut pages = files(&[".md"]);
    pages.retain(|page| ["\nfrom leasehold.v1", "\nimport leasehold.v1"].iter().any(|line| read(page).contains(line)));
    assert!(pages.is_empty(), "{pages:?}");
}

#[test]
fn the_page_on_agents_passes_its_type_to_an_executor() {
    let page = read("docs/agents/guide.md");
    assert!(page.contains("Arc::new(Door)") && page.contains("ExecutorProcess::from_loaded("));
}

#[test]
fn every_rule_that_a_comment_cites_is_defined() {
    let rules = read("tests/invariants.md").replace("| Requests ", "| ");
    let is_id =
        |word: &&str| word.strip_prefix(|c| "CEFGKLOPQRSTW".contains(c)).is_some_and(|n| n.parse::<u8>().is_ok());
    let mut undefined = Vec::new();
    for file in files(&[".rs", ".py", ".ts", ".proto"]) {
        let text = read(&file);
        let comments =
            text.lines().filter(|line| ["//", "/*", "* ", "# ", "\"\"\""].iter().any(|it| line.contains(it)));
        let ids = comments.flat_map(|line| line.split(|c| !is_word(c))).filter(is_id);
        undefined.extend(ids.filter(|id| !rules.contains(&format!("\n| {id} |"))).map(|id| format!("{file}: {id}")));
    }
    assert!(undefined.is_empty(), "{undefined:#?}");
}

#[test]
fn every_message_in_the_tables_of_the_runbook_is_in_the_source() {
    let sources = files(&[".rs", ".py", ".ts"]);
    let source: String = sources.iter().filter(|file| !file.contains("tests")).map(|file| read(file)).collect();
    let page = read("docs/operate/runbook.md");
    let rows = page.split("\n\n").filter(|part| part.starts_with("| The message has |")).flat_map(str::lines);
    let mut messages: Vec<_> = rows.flat_map(|row| quoted(row.split(" | ").next().unwrap())).collect();
    assert!(messages.len() > 20, "{messages:?}");
    messages.retain(|message| !source.contains(message));
    assert!(messages.is_empty(), "{messages:#?}");
}
