//! What keeps cluster tests independent of the machine's size and speed.

pub mod nodes;
pub mod wait;

pub use anchorhold_os::open_files::raise_limit as raise_file_limit;
