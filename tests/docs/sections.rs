//! The manual has ten sections. Its index lists each page in the right one, and the pages keep to their budgets.

use crate::{files, read};

const INDEX: &str = "docs/README.md";
const SECTIONS: [&str; 10] =
    ["start", "languages", "objects", "live", "ownership", "deploy", "operate", "agents", "reference", "internals"];
/// Has an index of its own, which the manual's index lists.
const DECISIONS: &str = "internals/decisions/";
/// The pages for contributors. All others, and the index, are for users.
const INTERNALS: &str = "docs/internals/";

const MAX_PAGES_FOR_USERS: usize = 45;
const MAX_WORDS_FOR_USERS: usize = 70_000;
const MAX_WORDS_OF_INTERNALS: usize = 22_000;

/// The pages, relative to `docs/`.
fn pages() -> Vec<String> {
    let pages = files(&[".md"]).into_iter().filter(|page| page != INDEX);
    pages.filter_map(|page| Some(page.strip_prefix("docs/")?.to_owned())).collect()
}

/// The index's list items as (section, page). The site's navigation is made from the same items.
fn listed() -> Vec<(String, String)> {
    let mut listed = Vec::new();
    for part in read(INDEX).split("\n## ").skip(1) {
        let section = part.lines().next().unwrap().to_lowercase();
        let links = part.lines().filter_map(|line| line.strip_prefix("- [")?.split_once("](")?.1.strip_suffix(')'));
        listed.extend(links.map(|page| (section.clone(), page.to_owned())));
    }
    listed
}

#[test]
fn the_index_and_the_readme_have_the_ten_sections() {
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

/// Each page is listed, so this also keeps pages from lying loose in `docs/`.
#[test]
fn every_page_is_in_the_folder_of_the_section_that_lists_it() {
    let mut wrong = listed();
    wrong.retain(|(section, page)| !page.starts_with(&format!("{section}/")));
    assert!(wrong.is_empty(), "{wrong:?}");
}

/// Counts as `wc -w` does, code included.
fn words_in(pages: &[String]) -> usize {
    pages.iter().map(|page| read(page).split_whitespace().count()).sum()
}

#[test]
fn the_pages_for_users_keep_to_their_budget() {
    let mut pages = files(&[".md"]);
    pages.retain(|page| page.starts_with("docs/") && !page.starts_with(INTERNALS));
    assert!(pages.len() <= MAX_PAGES_FOR_USERS, "{} pages, of at most {MAX_PAGES_FOR_USERS}", pages.len());

    let words = words_in(&pages);
    assert!(words <= MAX_WORDS_FOR_USERS, "{words} words, of at most {MAX_WORDS_FOR_USERS}");
}

#[test]
fn the_pages_for_contributors_keep_to_their_budget() {
    let mut pages = files(&[".md"]);
    pages.retain(|page| page.starts_with(INTERNALS));

    let words = words_in(&pages);
    assert!(words <= MAX_WORDS_OF_INTERNALS, "{words} words, of at most {MAX_WORDS_OF_INTERNALS}");
}
