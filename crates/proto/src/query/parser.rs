//! Parses `Filter.expression` by recursive descent.
//!
//! ```text
//! expression = term { "AND" term } | term { "OR" term }
//! term       = "NOT" term | "(" expression ")" | field comparator value | field ":" ( "*" | string )
//!            | field "IN" "(" value { "," value } ")"
//! ```
//!
//! Invariants: an error has a position, and repeats only numbers, times and the names of time fields.
//! Peers get the text and its [`Dialect`], so a text keeps its meaning within a dialect, and a new
//! spelling waits for a new format.

mod misreading;

use std::str::CharIndices;

use super::decimal::Decimal;
use super::expression::{Comparator, Condition, Dialect, Field, TextField, TimeField};
use crate::limits::{
    EXPRESSION_BYTES_MAX, EXPRESSION_COMPARISONS_MAX, EXPRESSION_LEVELS_MAX,
    EXPRESSION_LIST_VALUES_MAX,
};

/// Why a text is no expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("at position {position}: {problem}")]
pub struct ExpressionError {
    /// In characters, from 1.
    position: usize,
    problem: String,
}

/// Each stands before those that it begins with.
const COMPARATORS: [(&str, Comparator); 8] = [
    ("==", Comparator::Equal),
    ("<>", Comparator::NotEqual),
    ("!=", Comparator::NotEqual),
    ("<=", Comparator::LessOrEqual),
    (">=", Comparator::GreaterOrEqual),
    ("=", Comparator::Equal),
    ("<", Comparator::Less),
    (">", Comparator::Greater),
];
const EXPECTED_FIELD: &str = "expected a field: properties.KEY, tags, alias, creator, quality, \
                              create_time, update_time or expire_time";
const EXPECTED_VALUE: &str = "expected a number, or text in quotes";
const QUOTE_THE_KEY: &str = "a key with spaces or punctuation needs quotes: properties.\"KEY\"";

struct Parser<'a> {
    dialect: Dialect,
    text: &'a str,
    /// The byte at which the next token begins.
    at: usize,
    comparisons: usize,
}

pub(super) fn parse(dialect: Dialect, text: &str) -> Result<Condition, ExpressionError> {
    let mut parser = Parser::new(dialect, text);
    if EXPRESSION_BYTES_MAX < text.len() {
        let problem = format!("longer than {EXPRESSION_BYTES_MAX} bytes");
        return Err(parser.error(EXPRESSION_BYTES_MAX, &problem));
    }
    parser.advance(0);
    let condition = parser.expression(0)?;
    if !parser.rest().is_empty() {
        return Err(parser.error(parser.at, "expected AND, OR or the end"));
    }
    Ok(condition)
}

/// What a text means that is one string in quotes, and nothing else.
pub(super) fn unquote(text: &str) -> Option<String> {
    let mut parser = Parser::new(Dialect::Current, text);
    let string = parser.string().ok()??;
    (parser.rest().is_empty() && text.trim_end() == text).then_some(string)
}

impl<'a> Parser<'a> {
    fn new(dialect: Dialect, text: &'a str) -> Self {
        Self { dialect, text, at: 0, comparisons: 0 }
    }

    fn expression(&mut self, level: usize) -> Result<Condition, ExpressionError> {
        let first = self.term(level)?;
        let Some(keyword) = self.junction() else { return Ok(first) };
        let mut parts = vec![first];
        while self.take_keyword(keyword) {
            parts.push(self.term(level)?);
        }
        if self.junction().is_some() {
            return Err(self.error(self.at, "use parentheses where AND meets OR"));
        }
        Ok(if keyword == "AND" { Condition::And(parts) } else { Condition::Or(parts) })
    }

    fn term(&mut self, level: usize) -> Result<Condition, ExpressionError> {
        let (start, is_negated) = (self.at, self.take_keyword("NOT"));
        if !is_negated && !self.take("(") {
            return self.comparison();
        }
        if level == EXPRESSION_LEVELS_MAX {
            return Err(self.error(start, &format!("deeper than {EXPRESSION_LEVELS_MAX} levels")));
        }
        if is_negated {
            return Ok(Condition::Not(Box::new(self.term(level + 1)?)));
        }
        let inner = self.expression(level + 1)?;
        if !self.take(")") {
            return Err(self.error(self.at, "expected AND, OR or a closing parenthesis"));
        }
        Ok(inner)
    }

    fn comparison(&mut self) -> Result<Condition, ExpressionError> {
        self.comparisons += 1;
        if EXPRESSION_COMPARISONS_MAX < self.comparisons {
            let problem = format!("more than {EXPRESSION_COMPARISONS_MAX} comparisons");
            return Err(self.error(self.at, &problem));
        }
        let name = self.word();
        if name.starts_with('-') {
            return Err(self.error(self.at, "expected a field: to negate, write NOT instead of -"));
        }
        let has_bare_key = name.strip_prefix("properties.").is_some_and(|it| !it.is_empty());
        let field = self.field()?;
        // What seems to follow such a key may be the rest of it, as in `addr:city`.
        let with_hint = |mut error: ExpressionError| {
            if has_bare_key {
                error.problem = format!("{}; {QUOTE_THE_KEY}", error.problem);
            }
            error
        };
        let start = self.at;
        if let Some((_, by)) = COMPARATORS.into_iter().find(|(sign, _)| self.take(sign)) {
            let (start, condition) = (self.at, self.value(field, by)?);
            self.check_text(start, |text| misreading::of_condition(name, &condition, text))?;
            return Ok(condition);
        }
        if self.take(":") {
            let (start, condition) = (self.at, self.after_colon(field).map_err(with_hint)?);
            self.check_text(start, |text| misreading::of_condition(name, &condition, text))?;
            return Ok(condition);
        }
        let problem = if self.take_keyword("IN") {
            match (field, self.take("(")) {
                (Field::Text(field), true) => return self.list(field),
                (Field::Text(_), false) => "IN needs a list in parentheses",
                (Field::Tags, _) => "IN is not for tags: write tags:\"A\" OR tags:\"B\"",
                (Field::Time(_) | Field::Quality, _) => "IN is for properties, alias and creator",
            }
        } else if self.take_keyword("NOT") {
            "NOT stands before the field, as in NOT FIELD IN (\"A\", \"B\")"
        } else {
            "expected =, !=, <, <=, >, >=, IN or a colon"
        };
        Err(with_hint(self.error(start, problem)))
    }

    fn field(&mut self) -> Result<Field, ExpressionError> {
        let (start, word) = (self.at, self.word());
        self.advance(word.len());
        let property = |key| Field::Text(TextField::Property(key));
        let field = match word {
            "tags" => Some(Field::Tags),
            "quality" => Some(Field::Quality),
            "alias" => Some(Field::Text(TextField::Alias)),
            "creator" => Some(Field::Text(TextField::Creator)),
            "create_time" | "createTime" => Some(Field::Time(TimeField::Create)),
            "update_time" | "updateTime" => Some(Field::Time(TimeField::Update)),
            "expire_time" | "expireTime" => Some(Field::Time(TimeField::Expire)),
            "properties." => {
                let key = self.string()?.ok_or_else(|| self.error(self.at, QUOTE_THE_KEY))?;
                Some(property(key))
            }
            _ => word.strip_prefix("properties.").map(str::to_owned).map(property),
        };
        field.ok_or_else(|| self.error(start, EXPECTED_FIELD))
    }

    /// Takes what follows a colon.
    fn after_colon(&mut self, field: Field) -> Result<Condition, ExpressionError> {
        let start = self.at;
        if self.take("*") {
            return Ok(Condition::IsSet(field));
        }
        match (field, self.string()?) {
            (Field::Tags, Some(tag)) => Ok(Condition::HasTag(tag)),
            (Field::Text(field), Some(text)) => {
                Ok(Condition::Contains(field, self.dialect.fold(&text)))
            }
            (Field::Tags | Field::Text(_), None) => {
                Err(self.error(start, "expected * or text in quotes after a colon"))
            }
            (Field::Time(_) | Field::Quality, _) => {
                Err(self.error(start, "only * can follow a colon here: compare with =, < or >"))
            }
        }
    }

    /// Takes the values of a list, and its closing parenthesis.
    fn list(&mut self, field: TextField) -> Result<Condition, ExpressionError> {
        let (mut texts, mut numbers) = (Vec::new(), Vec::new());
        if self.rest().starts_with(')') {
            let problem = "the list is empty: give at least one number, or text in quotes";
            return Err(self.error(self.at, problem));
        }
        for _ in 0..EXPRESSION_LIST_VALUES_MAX {
            let start = self.at;
            match self.string()? {
                Some(text) => {
                    self.check_text(start, misreading::of_list_value)?;
                    texts.push(text);
                }
                None => {
                    let word = self.word();
                    let number = Decimal::parse(word);
                    numbers.push(number.ok_or_else(|| self.error(self.at, EXPECTED_VALUE))?);
                    self.advance(word.len());
                }
            }
            if self.take(")") {
                texts.sort_unstable();
                numbers.sort_unstable_by(Decimal::compare);
                return Ok(Condition::In { field, texts, numbers });
            }
            if !self.take(",") {
                return Err(self.error(self.at, "expected a comma or a closing parenthesis"));
            }
        }
        let problem = format!("more than {EXPRESSION_LIST_VALUES_MAX} values in a list");
        Err(self.error(self.at, &problem))
    }

    fn value(&mut self, field: Field, by: Comparator) -> Result<Condition, ExpressionError> {
        // The word is empty if a string follows.
        let (start, word) = (self.at, self.word());
        let (text, number) = (self.string()?, Decimal::parse(word));
        self.advance(word.len());
        let condition = match (field, text) {
            (Field::Text(field), Some(text)) => Ok(Condition::Text(field, by, text)),
            (Field::Text(field), None) => {
                number.map(|number| Condition::Number(field, by, number)).ok_or(EXPECTED_VALUE)
            }
            (Field::Quality, _) => number
                .and_then(|_| Some(Condition::Quality(by, word.parse().ok()?)))
                .ok_or("expected a number without quotes"),
            (Field::Time(field), text) => text
                .and_then(|text| Some(Condition::Time(field, by, time_ns(&text)?)))
                .ok_or("expected a time in quotes, such as \"2027-01-31T12:00:00Z\""),
            (Field::Tags, _) => Err("tags cannot be compared: write tags:\"TAG\""),
        };
        condition.map_err(|problem| self.error(start, problem))
    }

    /// Refuses the value that was taken since `start`, if it is in quotes and `problem` finds one.
    /// `problem` gets the text between the quotes, with its escapes as they were written.
    fn check_text(
        &self,
        start: usize,
        problem: impl FnOnce(&str) -> Option<String>,
    ) -> Result<(), ExpressionError> {
        let value = self.text[start..self.at].trim_end();
        let text = value.strip_prefix(['"', '\'']).and_then(|it| it.strip_suffix(['"', '\'']));
        let problem = text.filter(|_| self.dialect == Dialect::Current).and_then(problem);
        problem.map_or(Ok(()), |problem| Err(self.error(start, &problem)))
    }

    /// Takes a text in quotes, if one follows.
    fn string(&mut self) -> Result<Option<String>, ExpressionError> {
        let mut rest = self.rest().char_indices();
        let Some((_, quote @ ('"' | '\''))) = rest.next() else { return Ok(None) };
        let mut text = String::new();
        while let Some((offset, character)) = rest.next() {
            if character == quote {
                self.advance(offset + 1);
                return Ok(Some(text));
            }
            text.push(match (character == '\\').then(|| rest.next()).flatten() {
                None => character,
                Some((_, 'n')) => '\n',
                Some((_, 'r')) => '\r',
                Some((_, 't')) => '\t',
                Some((_, escaped @ ('\\' | '"' | '\''))) => escaped,
                Some((_, escaped @ ('/' | 'b' | 'f' | 'u'))) => {
                    let problem = "\\u needs four hex digits, and a surrogate needs its pair";
                    json_escape(escaped, &mut rest)
                        .ok_or_else(|| self.error(self.at + offset, problem))?
                }
                Some(_) => return Err(self.error(self.at + offset, "unknown escape")),
            });
        }
        Err(self.error(self.at, "this quote is not closed"))
    }

    /// The keyword, field or number that follows, without taking it.
    fn word(&self) -> &'a str {
        // Unicode's identifiers add the combining marks, which Thai or Hindi words need.
        let ends_word = |it| !is_plain_word_character(it) && !unicode_ident::is_xid_continue(it);
        self.rest().split(ends_word).next().unwrap_or_default()
    }

    /// The `AND` or `OR` that follows, in capitals, without taking it.
    fn junction(&self) -> Option<&'static str> {
        ["AND", "OR"].into_iter().find(|keyword| self.word().eq_ignore_ascii_case(keyword))
    }

    /// Takes a keyword in any case.
    fn take_keyword(&mut self, keyword: &str) -> bool {
        let word = self.word();
        word.eq_ignore_ascii_case(keyword) && self.take(word)
    }

    fn take(&mut self, token: &str) -> bool {
        let follows = self.rest().starts_with(token);
        if follows {
            self.advance(token.len());
        }
        follows
    }

    /// Skips so many bytes, and the white space after them.
    fn advance(&mut self, bytes: usize) {
        self.at = self.text.len() - self.rest()[bytes..].trim_start().len();
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn error(&self, byte: usize, problem: &str) -> ExpressionError {
        let before = self.text.char_indices().take_while(|(at, it)| at + it.len_utf8() <= byte);
        ExpressionError { position: before.count() + 1, problem: problem.to_owned() }
    }
}

fn is_plain_word_character(character: char) -> bool {
    character.is_alphanumeric() || "_.+-".contains(character)
}

/// The character of `\/`, `\b`, `\f` or `\uXXXX`. `rest` begins after `escaped`.
fn json_escape(escaped: char, rest: &mut CharIndices<'_>) -> Option<char> {
    let code_unit = |rest: &mut CharIndices<'_>| {
        let unit = (0..4).try_fold(0, |unit, _| Some(unit * 16 + rest.next()?.1.to_digit(16)?));
        u16::try_from(unit?).ok()
    };
    match escaped {
        'b' => Some('\u{8}'),
        'f' => Some('\u{c}'),
        'u' => {
            let first = code_unit(rest)?;
            char::from_u32(first.into()).or_else(|| {
                let is_escape = rest.next()?.1 == '\\' && rest.next()?.1 == 'u';
                let second = code_unit(rest).filter(|_| is_escape)?;
                char::decode_utf16([first, second]).next()?.ok()
            })
        }
        _ => Some(escaped),
    }
}

fn time_ns(text: &str) -> Option<i128> {
    let time: prost_types::Timestamp = text.parse().ok()?;
    Some(i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanos))
}

#[cfg(test)]
mod tests;
