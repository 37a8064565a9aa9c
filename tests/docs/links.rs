//! Links, page names and make targets lead somewhere.

use crate::{files, is_word, quoted, read, root};
use std::path::Path;

/// A page without its code blocks.
fn prose(page: &str) -> String {
    read(page).split("```").step_by(2).collect()
}

fn makefiles() -> String {
    files(&["Makefile", ".mk"]).iter().map(|file| read(file)).collect()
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
    for file in files(&[".rs", ".py", ".sh", ".toml", ".yaml", ".proto", ".service", ".md", "Makefile", ".mk"]) {
        for rest in read(&file).split("docs/").skip(1) {
            let name = rest.split(|c| !is_word(c) && !"-/".contains(c)).next().unwrap();
            if rest[name.len()..].starts_with(".md") && !root().join(format!("docs/{name}.md")).exists() {
                missing.push(format!("{file}: {name}.md"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn every_make_target_in_the_docs_exists() {
    let makefile = makefiles();
    let mut missing = Vec::new();
    for page in files(&[".md"]) {
        let text = read(&page);
        let commands = quoted(&text).flat_map(str::lines).filter_map(|line| line.strip_prefix("make "));
        for target in commands.filter_map(|rest| rest.split_whitespace().next()) {
            if !makefile.contains(&format!("\n{target}:")) {
                missing.push(format!("{page}: make {target}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}
