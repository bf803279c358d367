//! Checks that relative links and the paths in code spans resolve, in every Markdown file; that
//! messages, alerts and comments name only pages and headings that exist; and that the index is
//! complete.
//!
//! The files are found by walking the directories, so that a source archive without git passes too.

use std::collections::BTreeSet;
use std::path::Path;

use super::{read, root};

/// Names of directories that hold nothing of the repository: what git, builds and runs leave.
const FOREIGN: [&str; 6] = [".git", "target", "node_modules", "chaos-runs", "venv", ".venv"];
/// A name that ends like this is a file of the repository, whatever it begins with.
const SOURCE_ENDINGS: [&str; 3] = [".rs", ".md", ".proto"];
const INDEX: &str = "docs/README.md";

#[test]
fn links_and_paths_in_all_pages_resolve() {
    let (pages, paths) = (pages(), paths());
    assert!(pages.iter().any(|page| page == "docs/apps/api.md"), "{pages:?}");
    let mut broken = Vec::new();
    for page in &pages {
        let found = problems(page, &paths, &read);
        broken.extend(found.iter().map(|problem| format!("{page}: {problem}")));
    }
    assert!(broken.is_empty(), "\n{}", broken.join("\n"));
}

#[test]
fn broken_links_anchors_and_paths_are_found() {
    let page = "# The `top`, again\n\
        [a](b.md#the-top-again) [b](../src) [c](https://example.org/x) `src/lib.rs` `lib.rs` `km/h`\n\
        [d](c.md) [e](#bottom) `src/gone` `gone.rs` `[f](code.md)` [g](../../outside.md)\n\
        ```sh\n# bottom\n[h](fenced.md)\n```\n";
    let paths = ["docs", "docs/a.md", "docs/b.md", "src", "src/lib.rs"].map(String::from).into();
    assert_eq!(
        problems("docs/a.md", &paths, &|_| page.to_owned()),
        ["link c.md", "link #bottom", "link ../../outside.md", "path src/gone", "path gone.rs"]
    );
}

#[test]
fn messages_alerts_and_comments_name_only_pages_and_headings_that_exist() {
    let (paths, mut broken, mut has_alerts) = (paths(), Vec::new(), false);
    // This file has broken examples, and build products may be of an older commit.
    for file in paths.iter().filter(|file| *file != file!() && !is_ignored(file, &paths)) {
        // Directories and binary files have no text.
        let links = mentions(&std::fs::read_to_string(root().join(file)).unwrap_or_default());
        has_alerts |= file == "deploy/prometheus/alerts.yml" && !links.is_empty();
        let links = links.iter().filter(|link| !link_resolves("README.md", link, &paths, &read));
        broken.extend(links.map(|link| format!("{file}: {link}")));
    }
    assert!(has_alerts, "the alerts were not checked");
    assert!(broken.is_empty(), "\n{}", broken.join("\n"));
}

/// Whether a `.gitignore` names a path, by a rule of the form `/path`, `name/` or `prefix*/`.
fn is_ignored(path: &str, paths: &BTreeSet<String>) -> bool {
    Path::new(path).ancestors().any(|directory| {
        let rules = directory.join(".gitignore").to_string_lossy().into_owned();
        let inside = Path::new(path).strip_prefix(directory).unwrap();
        let names = || inside.iter().map(|name| name.to_string_lossy());
        let applies = |rule: &str| match (rule.strip_prefix('/'), rule.strip_suffix("*/")) {
            (Some(start), _) => inside.starts_with(start),
            (None, Some(prefix)) => names().any(|name| name.starts_with(prefix)),
            (None, None) => names().any(|name| name == rule.trim_end_matches('/')),
        };
        paths.contains(&rules) && read(&rules).lines().any(applies)
    })
}

#[test]
fn mentions_of_pages_are_found_with_their_headings() {
    let text = r#"See docs/a.md. runbook: docs/b/c.md#the-top, include_str!("../docs/d.md")
        "see \"A disk is full\" in docs/e.md" `docs/` https://example.org/docs/f.md"#;
    assert_eq!(
        mentions(text),
        ["docs/a.md", "docs/b/c.md#the-top", "docs/d.md", "docs/e.md#a-disk-is-full"]
    );
}

#[test]
fn every_page_of_the_manual_is_in_an_index() {
    for page in pages().iter().filter(|page| page.starts_with("docs/") && *page != INDEX) {
        let (index, link) = match page.strip_prefix("docs/internals/") {
            Some(name) if name != "README.md" => ("docs/internals/README.md", name),
            _ => (INDEX, page.trim_start_matches("docs/")),
        };
        assert!(read(index).contains(&format!("]({link})")), "{index} does not list {page}");
    }
}

#[test]
fn the_index_links_common_questions_to_their_answers() {
    let index = read(INDEX);
    for (question, answer) in [
        ("Why is my anchor not found?", "TOO_FEW_MATCHES"),
        ("Which token does a phone get?", "token create ann --own"),
        ("How many nodes do I need?", "three nodes"),
        ("What do I do when a zone is down?", "No action is needed"),
        ("What do I do when a region is lost?", "#a-paired-region-is-lost"),
        ("How do I erase a user?", "subject erase"),
        ("How do I upgrade?", "cluster finalize"),
    ] {
        let (_, rest) = index.split_once(&format!("[{question}](")).expect(question);
        let (link, _) = rest.split_once(')').unwrap();
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let page = read(&beside(INDEX, file).unwrap());
        let section = page.split("\n## ").find(|section| {
            anchor.is_empty() || anchor_of(section.lines().next().unwrap()) == anchor
        });
        assert!(section.is_some_and(|text| text.contains(answer)), "{link} lacks `{answer}`");
    }
}

/// The pages of the manual that a text names, as links from the top directory.
///
/// A heading follows the page after `#`, or precedes it as in `"Heading" in PAGE`.
fn mentions(text: &str) -> Vec<String> {
    let is_plain = |letter: &char| letter.is_ascii_alphanumeric() || "/._-#".contains(*letter);
    let mut links = Vec::new();
    for (start, _) in text.match_indices("docs/") {
        let (before, rest) = text.split_at(start);
        let name: String = rest.chars().take_while(is_plain).collect();
        let name = name.trim_end_matches('.');
        let is_url = before.trim_end_matches(|letter: char| is_plain(&letter)).ends_with("https:");
        if is_url || !name.contains(".md") {
            continue;
        }
        links.push(match before.strip_suffix("\" in ").and_then(|text| text.rsplit_once('"')) {
            Some((_, heading)) => format!("{name}#{}", anchor_of(heading)),
            None => name.to_owned(),
        });
    }
    links
}

/// Every Markdown file, by its path from the top directory.
pub(super) fn pages() -> Vec<String> {
    paths().into_iter().filter(|path| path.ends_with(".md")).collect()
}

/// Every file and directory, by its path from the top directory.
fn paths() -> BTreeSet<String> {
    let (mut paths, mut open) = (BTreeSet::new(), vec![root().to_owned()]);
    while let Some(directory) = open.pop() {
        for entry in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let path = entry.path();
            // Cargo marks its build directories, whatever they are called.
            let is_cache = path.join("CACHEDIR.TAG").exists();
            if is_cache || FOREIGN.iter().any(|name| entry.file_name() == *name) {
                continue;
            }
            paths.insert(path.strip_prefix(root()).unwrap().to_string_lossy().into_owned());
            if entry.file_type().unwrap().is_dir() {
                open.push(path);
            }
        }
    }
    paths
}

/// The links, then the paths, of a page that lead nowhere.
fn problems(page: &str, paths: &BTreeSet<String>, read: &dyn Fn(&str) -> String) -> Vec<String> {
    let prose = prose(&read(page));
    // Between backticks, every second part is code. No span reaches beyond its paragraph.
    let parts = |first| {
        prose.split("\n\n").flat_map(move |paragraph| paragraph.split('`').skip(first).step_by(2))
    };
    let links = parts(0).flat_map(|text| text.split("](").skip(1));
    let links = links.filter_map(|rest| rest.split([')', ' ']).next());
    let links = links.filter(|link| !link.contains(':') && !link_resolves(page, link, paths, read));
    let spans = parts(1).filter(|span| is_missing_path(page, span, paths));
    links
        .map(|link| format!("link {link}"))
        .chain(spans.map(|span| format!("path {span}")))
        .collect()
}

fn link_resolves(
    page: &str,
    link: &str,
    paths: &BTreeSet<String>,
    read: &dyn Fn(&str) -> String,
) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { Some(page.to_owned()) } else { beside(page, file) };
    let Some(target) = target.filter(|target| paths.contains(target)) else { return false };
    anchor.is_empty() || !target.ends_with(".md") || anchors(&read(&target)).contains(anchor)
}

/// Whether a code span names a file or directory of the repository that is not there.
///
/// A span is such a name if it ends like a source file, or begins with a directory that lies at the
/// top or beside the page. It may leave out leading directories, as `log/tests.rs` does.
fn is_missing_path(page: &str, span: &str, paths: &BTreeSet<String>) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-".contains(letter);
    if !span.chars().all(is_plain) || span.starts_with('/') {
        return false;
    }
    let is_near = |path: &str| {
        paths.contains(path) || beside(page, path).is_some_and(|path| paths.contains(&path))
    };
    let is_source = Path::new(span).extension().is_some()
        && SOURCE_ENDINGS.iter().any(|ending| span.ends_with(ending));
    let is_path = is_source || span.split_once('/').is_some_and(|(first, _)| is_near(first));
    let path = span.trim_end_matches('/');
    let tail = format!("/{path}");
    is_path && !is_near(path) && !paths.iter().any(|known| known.ends_with(&tail))
}

/// The path from the top directory of what a page names; `None` if that leaves the repository.
fn beside(page: &str, relative: &str) -> Option<String> {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in relative.split('/') {
        match part {
            "" | "." => {}
            ".." => parts.truncate(parts.len().checked_sub(1)?),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// A page without its fenced code blocks.
fn prose(page: &str) -> String {
    let mut is_fenced = false;
    let lines = page.lines().map(|line| {
        let is_fence = line.trim_start().starts_with("```");
        is_fenced ^= is_fence;
        if is_fenced || is_fence { "" } else { line }
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The anchors that GitHub gives the headings of a page. Repeated ones are numbered.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose(page).lines().filter(|line| line.starts_with('#')) {
        let plain = anchor_of(line);
        let (mut anchor, mut repeats) = (plain.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{plain}-{repeats}");
        }
    }
    anchors
}

fn anchor_of(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    words.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect()
}
