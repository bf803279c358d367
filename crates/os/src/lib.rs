//! What nodes and commands both need from the operating system.
//!
//! It is a crate of its own so that a change in `server` does not rebuild `commands`.

// Every crate that needs Unix depends on this one on other systems, so this is the only error.
#[cfg(not(unix))]
compile_error!("the anchorhold command needs Linux or macOS; on Windows, build it in WSL 2");

#[cfg(unix)]
pub mod open_files;
mod text_file;

pub use text_file::{read_text_file, read_text_file_up_to};
