//! The language of queries: expressions and their evaluation on anchors, orders and groupings.
//!
//! Not here: how a replica answers a query without reading every row (the crate `index`).

mod expression;
mod parser;
mod decimal;
mod order;
mod grouping;

pub use decimal::Decimal;
pub use expression::{
    Comparator, Condition, Dialect, Expression, Field, TextField, TimeField, is_among,
};
pub use grouping::Grouping;
pub use order::{Order, SortKey};
pub use parser::ExpressionError;
