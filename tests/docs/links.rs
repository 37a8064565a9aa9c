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

/// The kinds of file that name pages: in messages, comments, tests, deployment files and the metadata of packages.
const NAMING_PAGES: [&str; 18] = [
    ".rs",
    ".py",
    ".ts",
    ".mjs",
    ".js",
    ".sh",
    ".sql",
    ".toml",
    ".yaml",
    ".proto",
    ".service",
    ".conf",
    ".cfg",
    "NOTES.txt",
    "package.json",
    ".md",
    "Makefile",
    "Dockerfile",
];
/// What precedes a page's name: in the repository, and where the Debian package installs the manual.
const MANUAL_FOLDERS: [&str; 2] = ["docs/", "/usr/share/doc/leasehold/"];

/// The pages that `text` names, as links from the manual's folder. A link has a section if the text names one, either
/// by an anchor or by a quoted heading and the word "in" before the path.
fn pages_named_in(text: &str) -> Vec<String> {
    let mut links = Vec::new();
    for (at, folder) in MANUAL_FOLDERS.iter().flat_map(|folder| text.match_indices(folder)) {
        let before = &text[..at];
        let after = &text[at + folder.len()..];
        let path = after.split(|c| !is_word(c) && !"-/.#".contains(c)).next().unwrap().trim_end_matches('.');
        if !path.ends_with(".md") && !path.contains(".md#") {
            continue;
        }
        // `git show COMMIT:PATH` reads a page where it was at that commit.
        if before.ends_with(':') && before.lines().last().unwrap().contains("git show ") {
            continue;
        }

        let heading = before.strip_suffix("\" in ").and_then(|rest| rest.rsplit('"').next());
        match heading {
            Some(heading) => links.push(format!("{path}#{}", anchor(heading))),
            None => links.push(path.to_owned()),
        }
    }
    links
}

#[test]
fn every_page_and_section_named_in_code_and_scripts_exists() {
    let is_built = |file: &str| ["/node_modules/", "/build/", "/dist/"].iter().any(|folder| file.contains(folder));
    let mut missing = Vec::new();
    for file in files(&NAMING_PAGES).into_iter().filter(|file| !is_built(file)) {
        for link in pages_named_in(&read(&file)) {
            if !resolves("docs/README.md", &link) {
                missing.push(format!("{file}: {link}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn a_page_is_found_with_its_anchor_or_quoted_heading() {
    let [checkout, installed] = MANUAL_FOLDERS;
    let text = format!(r#"{checkout}a/b.md#c-d, \"The end\" in {checkout}e.md. {checkout}f.png file:{installed}g.md"#);
    assert_eq!(pages_named_in(&text), ["a/b.md#c-d", "e.md#the-end", "g.md"]);
    assert_eq!(pages_named_in(&format!("git show 1234567:{checkout}old.md")), [""; 0]);
}

#[test]
fn every_picture_is_on_a_page() {
    let pages: String = files(&[".md"]).iter().map(|page| read(page)).collect();
    let mut unused = files(&[".png"]);
    unused.retain(|file| file.strip_prefix("docs/").is_some_and(|picture| !pages.contains(picture)));
    assert!(unused.is_empty(), "{unused:?}");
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
