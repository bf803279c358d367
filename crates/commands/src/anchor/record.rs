//! An anchor as named values. Commands print the same record that `export` writes, and `anchor put` reads
//! its flags by the rules that `import` reads a row by.

pub(crate) use anchorhold_files::{AnchorRecord, Mapping};
