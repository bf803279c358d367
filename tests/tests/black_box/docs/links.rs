//! Checks that relative links and the paths in code spans resolve, in every Markdown file.
//!
//! The files are found by walking the directories, so that a source archive without git passes too.

use std::collections::BTreeSet;
use std::path::Path;

use super::{read, root};

/// Names of directories that hold nothing of the repository: what git, builds and runs leave.
const FOREIGN: [&str; 6] = [".git", "target", "node_modules", "chaos-runs", "venv", ".venv"];
/// A name that ends like this is a file of the repository, whatever it begins with.
const SOURCE_ENDINGS: [&str; 3] = [".rs", ".md", ".proto"];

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
        let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let is_kept = |letter: &char| letter.is_alphanumeric() || "-_".contains(*letter);
        let plain: String = heading.chars().filter(is_kept).collect();
        let (mut anchor, mut repeats) = (plain.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{plain}-{repeats}");
        }
    }
    anchors
}
