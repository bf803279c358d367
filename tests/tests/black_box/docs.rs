//! The manual against the product.
//!
//! The `*_page` modules generate a reference page each and compare it with the one in `docs/`;
//! `cargo docs` rewrites the pages, the OpenAPI file and
//! the generated code of the SDKs. The others check what is written by hand.

mod cli_page;
mod errors_page;
mod metrics_page;
mod settings_page;
mod schema;
mod openapi;
mod sdk_code;
mod links;
mod quick_start;
mod chaos_guide;

use std::path::Path;

use expect_test::expect_file;

/// The last line of every generated page.
const GENERATED: &str = "This page is generated from the code by \
                         `cargo docs`.";

/// The top directory of the repository.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// The text of a file, by its path from the top directory.
fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Compares a generated page with the file that holds it.
fn check_generated(path: &str, page: &str) {
    expect_file![root().join(path)].assert_eq(&format!("{page}\n{GENERATED}\n"));
}
