//! Evaluates queries: expressions on anchors, and filters, orders and counts on their summaries.
//!
//! Not here: where summaries are kept, and who may scan which (the server's `index`).

mod expression;
mod parser;
mod warnings;
mod decimal;
mod summary;
mod prefilter;
mod order;
mod count;

pub use count::{GroupCounts, Grouping, Leaf, LeafTotals};
pub use expression::Expression;
pub use order::{Order, RankQueue, SortKey};
pub use parser::ExpressionError;
pub use prefilter::{Candidate, Prefilter};
pub use summary::{POSITION_ERROR_M, Summary};
pub use warnings::expression_warnings;
