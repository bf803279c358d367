//! The lists that SQL databases write into CSV, which quote only the items that need it.
//!
//! | writer | spelling |
//! |---|---|
//! | DuckDB | `[pump, hot water, 'it\'s', NULL]` |
//! | PostgreSQL | `{pump,"hot water",it's,NULL}` |
//!
//! In quotes, a backslash makes the next character plain text. A bare `NULL` is no item.

/// What Python writes without quotes among its strings. A list with both is in doubt.
const PYTHON_WORDS: [&str; 3] = ["...", "None", "nan"];

/// The items of such a list, or `None` if the text is none.
pub(super) fn items(text: &str) -> Option<Vec<String>> {
    let (brackets, quote) =
        if text.starts_with('{') { (['{', '}'], '"') } else { (['[', ']'], '\'') };
    let mut rest = text.strip_prefix(brackets[0])?.strip_suffix(brackets[1])?.trim_ascii();
    let (mut items, mut has_python_word, mut has_python_string) = (Vec::new(), false, false);
    while !rest.is_empty() {
        if let Some(inside) = rest.strip_prefix(quote) {
            let item;
            (item, rest) = unquoted(inside, quote)?;
            has_python_string |= quote == '\'';
            items.push(item);
        } else {
            let item;
            (item, rest) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
            let item = item.trim_ascii_end();
            // Neither writes these bare. They are text such as `[a];[b]`, or a damaged object.
            let is_spaced_quote = quote == '"' && item.contains('\'') && item.contains(' ');
            if item.contains(brackets) || item.contains('"') || is_spaced_quote {
                return None;
            }
            has_python_word |= PYTHON_WORDS.contains(&item);
            items.extend((!is_null(item)).then(|| item.to_owned()));
        }
        rest = rest.trim_ascii_start();
        if !rest.is_empty() {
            rest = rest.strip_prefix(',')?.trim_ascii_start();
        }
    }
    (!(has_python_word && has_python_string)).then_some(items)
}

fn is_null(item: &str) -> bool {
    item.eq_ignore_ascii_case("NULL")
}

/// The text up to the closing quote, and what follows that.
fn unquoted(text: &str, quote: char) -> Option<(String, &str)> {
    let (mut rest, mut item) = (text.chars(), String::new());
    loop {
        match rest.next()? {
            '\\' => item.push(rest.next()?),
            end if end == quote => return Some((item, rest.as_str())),
            other => item.push(other),
        }
    }
}
