//! Finds every path of a crate that begins with `crate`, `super` or `self`.
//!
//! Input is the root file, from which the `mod` declarations are followed. The scan reads tokens,
//! not syntax trees, so it sees the arguments and bodies of macros and never a comment or the
//! inside of a string. It skips what is under `#[cfg(test)]`.
//!
//! Not here: which paths are allowed (`folders`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{anyhow, bail};
use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};

/// What a crate declares at its root, and the paths in it.
#[derive(Default)]
pub(super) struct Scan {
    /// The top-level modules, each with its line in the root file.
    pub(super) modules: BTreeMap<String, usize>,
    /// The constants and statics of the root file.
    pub(super) constants: BTreeSet<String>,
    /// The names that the root file imports, each with the first segment of its path.
    pub(super) exports: BTreeMap<String, String>,
    pub(super) references: Vec<Reference>,
}

/// One path in the source; a `use` with braces gives one for each name.
pub(super) struct Reference {
    pub(super) file: String,
    pub(super) line: usize,
    /// The module that it stands in, from the crate root.
    pub(super) module: Vec<String>,
    /// What it names, from the crate root. A glob ends in `*`.
    pub(super) path: Vec<String>,
    /// Whether it stands in a `pub use`.
    pub(super) is_public_use: bool,
}

impl Reference {
    /// The last segment of the path.
    pub(super) fn name(&self) -> &str {
        self.path.last().map_or("", String::as_str)
    }
}

/// Returns the text of a file.
type Read<'a> = &'a dyn Fn(&str) -> anyhow::Result<String>;

/// Scans the crate that has this root file.
///
/// # Errors
/// If a file cannot be read or is not Rust, or a module is declared with `#[path]`.
pub(super) fn scan(root_file: &str, read: Read<'_>) -> anyhow::Result<Scan> {
    let directory = root_file.rsplit_once('/').map_or(".", |(directory, _)| directory);
    let mut scanner = Scanner { directory, read, found: Scan::default() };
    scanner.file(root_file, &[])?;
    Ok(scanner.found)
}

struct Scanner<'a> {
    /// The directory of the root file.
    directory: &'a str,
    read: Read<'a>,
    found: Scan,
}

/// Where tokens stand.
#[derive(Clone, Copy)]
struct Place<'a> {
    file: &'a str,
    module: &'a [String],
    /// Whether they are items of the root file itself, outside any braces.
    is_root: bool,
}

impl Scanner<'_> {
    fn file(&mut self, file: &str, module: &[String]) -> anyhow::Result<()> {
        let tokens = (self.read)(file)?.parse().map_err(|error| anyhow!("{file}: {error}"))?;
        self.tokens(tokens, Place { file, module, is_root: module.is_empty() })
    }

    fn tokens(&mut self, stream: TokenStream, place: Place<'_>) -> anyhow::Result<()> {
        let tokens: Vec<TokenTree> = stream.into_iter().collect();
        let mut at = 0;
        while at < tokens.len() {
            at += self.step(&tokens[..at], &tokens[at..], place)?;
        }
        Ok(())
    }

    /// Reads what `rest` begins with, and returns how many tokens that took.
    fn step(
        &mut self,
        before: &[TokenTree],
        rest: &[TokenTree],
        place: Place<'_>,
    ) -> anyhow::Result<usize> {
        use TokenTree::{Group, Ident, Punct};
        match rest {
            [Punct(hash), Group(attribute), item @ ..] if hash.as_char() == '#' => {
                let text = attribute.stream().to_string().replace(' ', "");
                if text == "cfg(test)" || text.starts_with("cfg(all(test,") {
                    return Ok(2 + item_length(item));
                }
                if text.starts_with("path=") {
                    bail!("{}:{}: #[path] hides a module's folder", place.file, line(&rest[0]));
                }
            }
            [Ident(word), Ident(name), body, ..] if word == "mod" => {
                self.module(name.to_string(), body, place)?;
                return Ok(3);
            }
            [Ident(word), Ident(name), Punct(_), ..]
                if place.is_root && (word == "const" || word == "static") =>
            {
                self.found.constants.insert(name.to_string());
            }
            [Ident(word), tree @ ..] if word == "use" && place.is_root => self.root_use(tree),
            [Ident(word), after @ ..] if word == "crate" || word == "super" || word == "self" => {
                // Otherwise it is `pub(crate)`, `pub(super)` or the value `self`.
                let is_renamed = ends_with(before, &["use"]) && starts_with(after, "as");
                if starts_with_separator(after) || is_renamed {
                    return Ok(self.path(before, rest, place));
                }
            }
            [Group(group), ..] => self.tokens(group.stream(), Place { is_root: false, ..place })?,
            _ => {}
        }
        Ok(1)
    }

    /// Follows `mod name;` or `mod name { ... }`.
    fn module(&mut self, name: String, body: &TokenTree, place: Place<'_>) -> anyhow::Result<()> {
        if place.module.is_empty() {
            self.found.modules.insert(name.clone(), line(body));
        }
        let module = [place.module, &[name]].concat();
        if let TokenTree::Group(body) = body {
            self.tokens(body.stream(), Place { module: &module, is_root: false, ..place })
        } else {
            self.file(&format!("{}/{}.rs", self.directory, module.join("/")), &module)
        }
    }

    fn root_use(&mut self, tree: &[TokenTree]) {
        let mut leaves = Vec::new();
        read_tree(tree, Vec::new(), &mut leaves);
        for leaf in leaves {
            let path = resolve(&[], &leaf.segments);
            if let (Some(first), Some(last)) = (path.first(), path.last()) {
                let name = leaf.alias.unwrap_or_else(|| last.clone());
                self.found.exports.insert(name, first.clone());
            }
        }
    }

    /// Notes the path that `rest` begins with, and returns how many tokens it has.
    fn path(&mut self, before: &[TokenTree], rest: &[TokenTree], place: Place<'_>) -> usize {
        let mut leaves = Vec::new();
        let length = read_tree(rest, Vec::new(), &mut leaves);
        self.found.references.extend(leaves.into_iter().map(|leaf| Reference {
            file: place.file.to_owned(),
            line: leaf.line,
            module: place.module.to_vec(),
            path: resolve(place.module, &leaf.segments),
            is_public_use: ends_with(before, &["pub", "use"]),
        }));
        length
    }
}

/// One path as it is written.
struct Leaf {
    segments: Vec<String>,
    /// The name after `as`.
    alias: Option<String>,
    line: usize,
}

/// Reads a path that may end in braces, nested to any depth. Returns how many tokens it has.
fn read_tree(tokens: &[TokenTree], mut segments: Vec<String>, leaves: &mut Vec<Leaf>) -> usize {
    let mut at = 0;
    while let Some(token) = tokens.get(at) {
        match token {
            TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
                let inside: Vec<TokenTree> = group.stream().into_iter().collect();
                for branch in inside.split(|token| is_punct(token, ',')) {
                    read_tree(branch, segments.clone(), leaves);
                }
                return at + 1;
            }
            TokenTree::Ident(name) => segments.push(name.to_string()),
            TokenTree::Punct(_) if is_punct(token, '*') => segments.push("*".to_owned()),
            // Generic arguments, or the variable of a macro.
            TokenTree::Punct(_) | TokenTree::Group(_) | TokenTree::Literal(_) => break,
        }
        at += 1;
        if !starts_with_separator(&tokens[at..]) {
            break;
        }
        at += 2;
    }
    if let Some(first) = tokens.first() {
        let alias = tokens.get(at + 1).filter(|_| starts_with(&tokens[at..], "as"));
        leaves.push(Leaf { segments, alias: alias.map(ToString::to_string), line: line(first) });
    }
    at
}

/// The path from the crate root that `segments` mean in `module`.
fn resolve(module: &[String], segments: &[String]) -> Vec<String> {
    let mut path = module.to_vec();
    for segment in segments {
        match segment.as_str() {
            "crate" => path.clear(),
            "super" => path.truncate(path.len().saturating_sub(1)),
            "self" => {}
            _ => path.push(segment.clone()),
        }
    }
    path
}

/// How many tokens the item, statement, field or match arm has that `tokens` begin with.
///
/// A comma ends only a field or an arm, but it is taken for the end of anything: what follows one
/// in the generics of an item is then checked, which errs on the strict side.
fn item_length(tokens: &[TokenTree]) -> usize {
    let is_end = |token: &TokenTree| {
        is_punct(token, ';')
            || is_punct(token, ',')
            || matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
    };
    tokens.iter().position(is_end).map_or(tokens.len(), |end| end + 1)
}

fn starts_with_separator(tokens: &[TokenTree]) -> bool {
    matches!(tokens, [TokenTree::Punct(first), second, ..]
        if first.as_char() == ':' && first.spacing() == Spacing::Joint && is_punct(second, ':'))
}

fn starts_with(tokens: &[TokenTree], word: &str) -> bool {
    matches!(tokens, [TokenTree::Ident(first), ..] if first == word)
}

fn ends_with(tokens: &[TokenTree], words: &[&str]) -> bool {
    let Some(start) = tokens.len().checked_sub(words.len()) else { return false };
    words.iter().enumerate().all(|(offset, word)| starts_with(&tokens[start + offset..], word))
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

fn line(token: &TokenTree) -> usize {
    token.span().start().line
}
