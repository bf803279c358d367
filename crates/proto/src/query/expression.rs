//! `Filter.expression` as a tree, and whether it holds for an anchor. `docs/reference/queries.md` has
//! the grammar.

use std::cmp::Ordering;
use std::sync::Arc;

use anchorhold_model::{Alias, Anchor, Timestamp};
use unicode_normalization::UnicodeNormalization as _;

use super::decimal::Decimal;
use super::parser::{self, ExpressionError};

/// A checked expression.
#[derive(Clone, Debug)]
pub struct Expression(Arc<(String, Condition, Dialect)>);

/// The rules by which an expression is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// The rules of 0.8.0, which a node keeps until its cluster is finalized.
    Previous,
    /// Values that are easily misread are refused, and a search ignores accents.
    Current,
}

/// A node of an expression's tree.
#[derive(Debug)]
pub enum Condition {
    And(Vec<Self>),
    Or(Vec<Self>),
    Not(Box<Self>),
    IsSet(Field),
    HasTag(String),
    Text(TextField, Comparator, String),
    Number(TextField, Comparator, Decimal),
    /// The text has passed `Dialect::fold`.
    Contains(TextField, String),
    /// Both lists ascend.
    In {
        field: TextField,
        texts: Vec<String>,
        numbers: Vec<Decimal>,
    },
    Quality(Comparator, f32),
    /// In nanoseconds since the Unix epoch.
    Time(TimeField, Comparator, i128),
}

/// What an anchor may have or lack.
#[derive(Debug)]
pub enum Field {
    Text(TextField),
    Time(TimeField),
    Quality,
    Tags,
}

/// A field that holds text.
#[derive(Debug, PartialEq, Eq)]
pub enum TextField {
    Property(String),
    Alias,
    Creator,
}

/// A field that holds a time.
#[derive(Clone, Copy, Debug)]
pub enum TimeField {
    Create,
    Update,
    Expire,
}

/// How a field is compared with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Expression {
    /// Checks a text. A blank one is an error.
    ///
    /// # Errors
    /// What is wrong, and where.
    pub fn parse(text: &str) -> Result<Self, ExpressionError> {
        Self::parse_in(Dialect::Current, text)
    }

    /// Checks a text by the rules of a dialect.
    ///
    /// # Errors
    /// What is wrong, and where.
    pub fn parse_in(dialect: Dialect, text: &str) -> Result<Self, ExpressionError> {
        let condition = parser::parse(dialect, text)?;
        Ok(Self(Arc::new((text.to_owned(), condition, dialect))))
    }

    /// The dialect that it was parsed in.
    pub fn dialect(&self) -> Dialect {
        self.0.2
    }

    /// The text that it was parsed from.
    pub fn text(&self) -> &str {
        &self.0.0
    }

    /// Whether it is true of an anchor.
    pub fn holds(&self, anchor: &Anchor) -> bool {
        self.condition().holds(anchor, self.dialect(), &mut Vec::new())
    }

    /// The root of its tree.
    pub fn condition(&self) -> &Condition {
        &self.0.1
    }
}

impl PartialEq for Expression {
    fn eq(&self, other: &Self) -> bool {
        self.text() == other.text() && self.dialect() == other.dialect()
    }
}

impl Eq for Expression {}

impl Condition {
    /// Whether a part of it searches within a value, so that the dialect decides what it matches.
    pub(crate) fn searches_text(&self) -> bool {
        match self {
            Self::And(parts) | Self::Or(parts) => parts.iter().any(Self::searches_text),
            Self::Not(part) => part.searches_text(),
            Self::Contains(..) => true,
            Self::IsSet(_)
            | Self::HasTag(_)
            | Self::Text(..)
            | Self::Number(..)
            | Self::In { .. }
            | Self::Quality(..)
            | Self::Time(..) => false,
        }
    }

    /// `folded` keeps the values that were searched, so that each is folded once for an anchor.
    fn holds<'a>(
        &'a self,
        anchor: &Anchor,
        dialect: Dialect,
        folded: &mut Vec<(&'a TextField, String)>,
    ) -> bool {
        match self {
            Self::And(parts) => parts.iter().all(|part| part.holds(anchor, dialect, folded)),
            Self::Or(parts) => parts.iter().any(|part| part.holds(anchor, dialect, folded)),
            Self::Not(part) => !part.holds(anchor, dialect, folded),
            Self::IsSet(Field::Text(field)) => field.of(anchor).is_some(),
            Self::IsSet(Field::Time(field)) => field.of(anchor).is_some(),
            Self::IsSet(Field::Quality) => anchor.quality.is_some(),
            Self::IsSet(Field::Tags) => !anchor.tags.is_empty(),
            Self::HasTag(tag) => anchor.tags.contains(tag),
            Self::Text(field, comparator, text) => {
                field.of(anchor).is_some_and(|it| comparator.accepts(it.cmp(text.as_str())))
            }
            Self::Number(field, comparator, number) => {
                let value = field.of(anchor).and_then(Decimal::parse);
                value.is_some_and(|it| comparator.accepts(it.compare(number)))
            }
            Self::Contains(field, text) => field.of(anchor).is_some_and(|value| {
                let at =
                    folded.iter().position(|(known, _)| *known == field).unwrap_or_else(|| {
                        folded.push((field, dialect.fold(value)));
                        folded.len() - 1
                    });
                folded[at].1.contains(text.as_str())
            }),
            Self::In { field, texts, numbers } => field.of(anchor).is_some_and(|value| {
                texts.binary_search_by(|text| text.as_str().cmp(value)).is_ok()
                    || is_among(value, numbers)
            }),
            Self::Quality(comparator, quality) => {
                let ordering = anchor.quality.and_then(|it| it.partial_cmp(quality));
                ordering.is_some_and(|it| comparator.accepts(it))
            }
            Self::Time(field, comparator, time_ns) => {
                field.of(anchor).is_some_and(|it| comparator.accepts_time(it, *time_ns))
            }
        }
    }
}

/// Whether a value is one of some ascending numbers.
pub fn is_among(value: &str, numbers: &[Decimal]) -> bool {
    !numbers.is_empty()
        && Decimal::parse(value)
            .is_some_and(|value| numbers.binary_search_by(|it| it.compare(&value)).is_ok())
}

impl Dialect {
    /// The form in which a search compares texts.
    pub(super) fn fold(self, text: &str) -> String {
        if self == Self::Previous || text.is_ascii() {
            return fold_case(text);
        }
        let is_accent = |it: &char| ('\u{300}'..='\u{36f}').contains(it);
        // The rest is composed again, or `か` would be found in `が`, and `하` in `한`.
        fold_case(&String::from_iter(text.nfd().filter(|it| !is_accent(it)).nfc()))
    }
}

/// The same text for every case of a text.
///
/// It ends in capitals, because these join `ß` with `ss`, `ς` with `σ`, and `ı` with `i`. The Turkish `İ`
/// loses its dot.
fn fold_case(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_uppercase();
    }
    let mut folded = String::with_capacity(text.len());
    for capital in text.chars().flat_map(char::to_lowercase).flat_map(char::to_uppercase) {
        if capital != '\u{307}' || !folded.ends_with('I') {
            folded.push(capital);
        }
    }
    folded
}

impl TextField {
    fn of<'a>(&self, anchor: &'a Anchor) -> Option<&'a str> {
        match self {
            Self::Property(key) => anchor.properties.get(key),
            Self::Alias => anchor.alias.as_ref().map(Alias::as_str),
            Self::Creator => Some(anchor.creator.as_str()).filter(|it| !it.is_empty()),
        }
    }
}

impl TimeField {
    fn of(self, anchor: &Anchor) -> Option<Timestamp> {
        match self {
            Self::Create => Some(anchor.create_time),
            Self::Update => Some(anchor.update_time),
            Self::Expire => anchor.expire_time,
        }
    }
}

impl Comparator {
    /// Whether it holds for a field that compares so with the value.
    pub fn accepts(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering.is_eq(),
            Self::NotEqual => ordering.is_ne(),
            Self::Less => ordering.is_lt(),
            Self::LessOrEqual => ordering.is_le(),
            Self::Greater => ordering.is_gt(),
            Self::GreaterOrEqual => ordering.is_ge(),
        }
    }

    /// Whether it holds between a time and another in nanoseconds since the Unix epoch.
    pub fn accepts_time(self, time: Timestamp, other_ns: i128) -> bool {
        self.accepts((i128::from(time.0) * 1_000_000).cmp(&other_ns))
    }
}

#[cfg(test)]
mod tests;
