//! The manual has six sections, and its index lists each page in the right one.

use crate::{files, read, root};

const INDEX: &str = "docs/README.md";
const SECTIONS: [&str; 6] = ["start", "build", "run", "agents", "reference", "internals"];
/// Has an index of its own, which the manual's index lists.
const DECISIONS: &str = "internals/decisions/";
/// The pages directly in `docs/`, each with a shipped file that names it. Released messages, deployment files and
/// packages lead to these paths, so the pages never move.
const FIXED: [(&str, &str); 15] = [
    ("bridge.md", "config/samples/shard-executor.toml"),
    ("configuration.md", "deploy/systemd/manager.toml"),
    ("errors.md", "rpc/src/problem.rs"),
    ("installation.md", "deploy/compose/compose.yaml"),
    ("kubernetes.md", "deploy/helm/templates/NOTES.txt"),
    ("library.md", "src/cli/dev.rs"),
    ("monitoring.md", "deploy/monitoring/alerts.yaml"),
    ("operations.md", "deploy/systemd/leasehold-manager.service"),
    ("outages.md", "deploy/helm/values.yaml"),
    ("python.md", "clients/python/pyproject.toml"),
    ("quotas.md", "config/samples/shard-manager.toml"),
    ("security.md", "deploy/systemd/manager.toml"),
    ("stores.md", "config/samples/shard-manager.toml"),
    ("tunnels.md", "deploy/helm/values.yaml"),
    ("typescript.md", "src/cli/dev.rs"),
];

/// The pages, relative to `docs/`.
fn pages() -> Vec<String> {
    let pages = files(&[".md"]).into_iter().filter(|page| page != INDEX);
    pages.filter_map(|page| Some(page.strip_prefix("docs/")?.to_owned())).collect()
}

/// The index's rows as (section, page). The site's navigation is made from the same rows.
fn listed() -> Vec<(String, String)> {
    let mut listed = Vec::new();
    for part in read(INDEX).split("\n## ").skip(1) {
        let section = part.lines().next().unwrap().to_lowercase();
        let links = part.lines().filter_map(|line| line.strip_prefix("| [")?.split_once("](")?.1.split_once(") | "));
        listed.extend(links.map(|(page, _)| (section.clone(), page.to_owned())));
    }
    listed
}

#[test]
fn the_index_and_the_readme_have_the_six_sections() {
    let mut sections: Vec<_> = listed().into_iter().map(|(section, _)| section).collect();
    sections.dedup();
    assert_eq!(sections, SECTIONS);
    let readme = read("README.md");
    for section in SECTIONS {
        assert!(readme.contains(&format!("({INDEX}#{section})")), "README.md does not link the section {section}");
    }
}

#[test]
fn every_page_is_in_the_index_once() {
    let (listed, decisions) = (listed(), read(&format!("docs/{DECISIONS}README.md")));
    let times = |page: &str| match page.strip_prefix(DECISIONS) {
        Some(name) if name != "README.md" => decisions.matches(&format!("]({name})")).count(),
        _ => listed.iter().filter(|(_, it)| it == page).count(),
    };
    let wrong: Vec<_> = pages().into_iter().map(|page| (times(&page), page)).filter(|(times, _)| *times != 1).collect();
    assert!(wrong.is_empty(), "not listed exactly once: {wrong:?}");
}

#[test]
fn every_page_in_a_folder_is_listed_in_that_section() {
    let mut wrong = listed();
    wrong.retain(|(section, page)| page.split_once('/').is_some_and(|(folder, _)| folder != section));
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn every_page_that_a_shipped_file_names_keeps_its_path() {
    for (page, file) in FIXED {
        assert!(root().join("docs").join(page).is_file(), "docs/{page} must stay, because {file} names it");
        assert!(read(file).contains(page), "{file} does not name {page}");
    }
}

#[test]
fn every_other_page_is_in_the_folder_of_a_section() {
    let in_section = |page: &str| page.split_once('/').is_some_and(|(folder, _)| SECTIONS.contains(&folder));
    let mut stray = pages();
    stray.retain(|page| !in_section(page) && FIXED.iter().all(|(fixed, _)| fixed != page));
    assert!(stray.is_empty(), "{stray:?}");
}
