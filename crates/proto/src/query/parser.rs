//! Parses `Filter.expression` by recursive descent.
//!
//! ```text
//! expression = term { "AND" term } | term { "OR" term }
//! term       = "NOT" term | "(" expression ")" | field comparator value | field ":*" | "tags:" string
//! ```
//!
//! Invariant: an error has a position, and repeats nothing of the text.

use super::decimal::Decimal;
use super::expression::{Comparator, Condition, Field, TextField, TimeField};
use crate::limits::{EXPRESSION_BYTES_MAX, EXPRESSION_COMPARISONS_MAX, EXPRESSION_LEVELS_MAX};

/// Why a text is no expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("at position {position}: {problem}")]
pub struct ExpressionError {
    /// In characters, from 1.
    position: usize,
    problem: String,
}

/// Each stands before those that it begins with.
const COMPARATORS: [(&str, Comparator); 6] = [
    ("!=", Comparator::NotEqual),
    ("<=", Comparator::LessOrEqual),
    (">=", Comparator::GreaterOrEqual),
    ("=", Comparator::Equal),
    ("<", Comparator::Less),
    (">", Comparator::Greater),
];
const EXPECTED_FIELD: &str = "expected a field: properties.KEY, tags, alias, creator, quality, \
                              create_time, update_time or expire_time";

struct Parser<'a> {
    text: &'a str,
    /// The byte at which the next token begins.
    at: usize,
    comparisons: usize,
}

pub(super) fn parse(text: &str) -> Result<Condition, ExpressionError> {
    let mut parser = Parser { text, at: 0, comparisons: 0 };
    if EXPRESSION_BYTES_MAX < text.len() {
        let problem = format!("longer than {EXPRESSION_BYTES_MAX} bytes");
        return Err(parser.error(EXPRESSION_BYTES_MAX, &problem));
    }
    parser.advance(0);
    let condition = parser.expression(0)?;
    if !parser.rest().is_empty() {
        return Err(parser.error(parser.at, "expected AND or OR in capitals, or the end"));
    }
    Ok(condition)
}

impl<'a> Parser<'a> {
    fn expression(&mut self, level: usize) -> Result<Condition, ExpressionError> {
        let first = self.term(level)?;
        let keyword @ ("AND" | "OR") = self.word() else { return Ok(first) };
        let mut parts = vec![first];
        while self.word() == keyword {
            self.advance(keyword.len());
            parts.push(self.term(level)?);
        }
        if matches!(self.word(), "AND" | "OR") {
            return Err(self.error(self.at, "use parentheses where AND meets OR"));
        }
        Ok(if keyword == "AND" { Condition::And(parts) } else { Condition::Or(parts) })
    }

    fn term(&mut self, level: usize) -> Result<Condition, ExpressionError> {
        let (start, is_negated) = (self.at, self.word() == "NOT");
        if !self.take(if is_negated { "NOT" } else { "(" }) {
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
        let field = self.field()?;
        if self.take(":") {
            let start = self.at;
            if self.take("*") {
                return Ok(Condition::IsSet(field));
            }
            let tag = self.string()?.filter(|_| matches!(field, Field::Tags));
            let problem = "a colon is for tags:\"TAG\" and FIELD:*";
            return tag.map(Condition::HasTag).ok_or_else(|| self.error(start, problem));
        }
        match COMPARATORS.into_iter().find(|(sign, _)| self.take(sign)) {
            Some((_, comparator)) => self.value(field, comparator),
            None => Err(self.error(self.at, "expected =, !=, <, <=, >, >= or a colon")),
        }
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
            "create_time" => Some(Field::Time(TimeField::Create)),
            "update_time" => Some(Field::Time(TimeField::Update)),
            "expire_time" => Some(Field::Time(TimeField::Expire)),
            "properties." => self.string()?.map(property),
            _ => word.strip_prefix("properties.").map(str::to_owned).map(property),
        };
        field.ok_or_else(|| self.error(start, EXPECTED_FIELD))
    }

    fn value(&mut self, field: Field, by: Comparator) -> Result<Condition, ExpressionError> {
        // The word is empty if a string follows.
        let (start, word) = (self.at, self.word());
        let (text, number) = (self.string()?, Decimal::parse(word));
        self.advance(word.len());
        let condition = match (field, text) {
            (Field::Text(field), Some(text)) => Ok(Condition::Text(field, by, text)),
            (Field::Text(field), None) => number
                .map(|number| Condition::Number(field, by, number))
                .ok_or("expected a number, or text in quotes"),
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
                Some(_) => return Err(self.error(self.at + offset, "unknown escape")),
            });
        }
        Err(self.error(self.at, "this quote is not closed"))
    }

    /// The keyword, field or number that follows, without taking it.
    fn word(&self) -> &'a str {
        let ends_word = |it: char| !it.is_alphanumeric() && !"_.+-".contains(it);
        self.rest().split(ends_word).next().unwrap_or_default()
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

fn time_ns(text: &str) -> Option<i128> {
    let time: prost_types::Timestamp = text.parse().ok()?;
    Some(i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanos))
}

#[cfg(test)]
mod tests;
