//! Links, page names and make targets lead somewhere.

use crate::{files, is_word, quoted, read, root};
use std::path::Path;

/// A page without its code blocks.
fn prose(page: &str) -> String {
    read(page).split("```").step_by(2).collect()
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|&c| is_word(c) || c == '-').collect()
}

fn resolves(page: &str, link: &str) -> bool {
    let (file, section) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.into() } else { Path::new(page).with_file_name(file) };
    let is_section = |line: &str| line.starts_with('#') && anchor(line) == section;
    root().join(&target).exists() && (section.is_empty() || prose(target.to_str().unwrap()).lines().any(is_section))
}

#[test]
fn every_link_leads_to_a_page_and_section() {
    let mut broken = Vec::new();
    for page in files(&[".md"]) {
        for link in prose(&page).split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if !link.contains("://") && !resolves(&page, link) {
                broken.push(format!("{page}: {link}"));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn every_page_named_in_code_and_scripts_exists() {
    let mut missing = Vec::new();
    for file in files(&[".rs", ".py", ".sh", ".toml", ".yaml", ".proto", ".service", ".md", "Makefile"]) {
        for rest in read(&file).split("docs/").skip(1) {
            let name = rest.split(|c| !is_word(c) && !"-/".contains(c)).next().unwrap();
            if rest[name.len()..].starts_with(".md") && !root().join(format!("docs/{name}.md")).exists() {
                missing.push(format!("{file}: {name}.md"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

/// Whether `make` takes these arguments: the target exists, and so does the demo, trial or benchmark that is named.
fn can_make(arguments: &str, makefile: &str, functions: &str) -> bool {
    let mut words = arguments.split_whitespace();
    let target = words.next().unwrap_or("help");
    match words.find_map(|word| word.strip_prefix("NAME=")) {
        Some(name) if name != "list" => functions.contains(&format!("\n{target}-{name}() {{")),
        _ => makefile.contains(&format!("\n{target}:")),
    }
}

#[test]
fn every_make_target_and_name_in_the_docs_exists() {
    let makefile = read("Makefile");
    let scripts = files(&[".sh"]).into_iter().filter(|file| file.starts_with("scripts/run/"));
    let functions: String = scripts.map(|file| read(&file)).collect();

    let mut missing = Vec::new();
    for page in files(&[".md"]) {
        let text = read(&page);
        for arguments in quoted(&text).flat_map(str::lines).filter_map(|line| line.strip_prefix("make ")) {
            if !can_make(arguments, &makefile, &functions) {
                missing.push(format!("{page}: make {arguments}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}
