use super::*;

const TABLE: Table = Table {
    root_file: "src/lib.rs",
    shared: &[("error", &[])],
    layers: &[("low", &[]), ("high", &["low"]), ("compat", &["low", "high"])],
    upward_exports: &[("low::Kept", "high::Kept")],
};

const ROOT: &str = "mod error; mod low; mod high; mod compat;
pub use compat::{old, *};
pub use {self::high::{Top, Other as Renamed}, error::Error};
pub const VERSION: &str = \"1\";
pub type Alias = high::Top;";

/// The violations of a crate whose files are empty, apart from the root file and `files`.
fn violations(table: &Table, files: &[(&str, &str)]) -> Vec<String> {
    let read = |path: &str| {
        let mut files = files.iter().chain(&[("src/lib.rs", ROOT)]);
        Ok(files.find(|(name, _)| *name == path).map_or("", |(_, text)| *text).to_owned())
    };
    table.violations(&scan::scan(table.root_file, &read).unwrap())
}

fn in_low(text: &str) -> Vec<String> {
    violations(&TABLE, &[("src/low.rs", text)])
}

#[test]
fn a_module_may_use_its_row_the_shared_modules_and_the_constants_of_the_root() {
    let text = "use crate::{low::A, error::E, Error, VERSION, high::B}; pub(crate) fn f(self) {}";
    assert_eq!(violations(&TABLE, &[("src/high.rs", text)]), [""; 0]);
}

#[test]
fn an_upward_edge_is_named_with_file_and_line() {
    assert_eq!(
        in_low("use crate::{\n    error::E,\n    high::{a::{B, C as D}, self},\n};"),
        [
            "src/low.rs:3: low -> high is not an allowed edge (crate::high::a::B)",
            "src/low.rs:3: low -> high is not an allowed edge (crate::high::a::C)",
            "src/low.rs:3: low -> high is not an allowed edge (crate::high)",
        ]
    );
}

#[test]
fn an_upward_edge_is_found_in_every_form() {
    for text in [
        "use crate::high::*;",
        "use {std::fmt, crate::high::A};",
        "use super::high::A;",
        "use self::super::high::A;",
        "fn f(a: &crate::high::A) {}",
        "fn f() { crate::error::g::<crate::high::A>(); }",
        "fn f() { assert!(matches!(a, crate::high::A { .. })); }",
        "macro_rules! m { () => { $crate::high::f() }; }",
        "#[arg(value_parser = crate::high::parse)] struct A;",
        "mod inner { use super::super::high::A; }",
        "#[cfg(debug_assertions)] use crate::high::A;",
        "#[cfg(not(test))] use crate::high::A;",
        "#[cfg(test)] mod tests {} use crate::high::A;",
        "struct A { #[cfg(test)] a: u8, b: crate::high::B }",
        "use crate::Top;",
        "use super::Renamed;",
    ] {
        let found = in_low(text);
        assert!(matches!(&found[..], [one] if one.contains("low -> high")), "{text}: {found:?}");
    }
}

#[test]
fn super_counts_only_where_it_leaves_the_folder() {
    let files = [
        ("src/low.rs", "mod a;"),
        ("src/low/a.rs", "use super::{*, high::Own};\nuse super::super::high::A;"),
    ];
    let expected = ["src/low/a.rs:2: low -> high is not an allowed edge (crate::high::A)"];
    assert_eq!(violations(&TABLE, &files), expected);
}

#[test]
fn a_shared_module_may_not_use_a_layer() {
    let expected = ["src/error.rs:1: error -> low is not an allowed edge (crate::low::A)"];
    assert_eq!(violations(&TABLE, &[("src/error.rs", "use crate::low::A;")]), expected);
}

#[test]
fn a_path_that_hides_its_module_is_rejected() {
    for (text, problem) in [
        ("use crate::compat::old::A;", "low -> compat"),
        ("use crate::old::A;", "low -> compat"),
        ("use crate::from_a_glob::A;", "names no top-level module"),
        ("use crate::Alias;", "names no top-level module"),
        ("use super::*;", "the whole crate root"),
        ("use crate as root;", "the whole crate root"),
        ("use crate::{self as root};", "the whole crate root"),
    ] {
        let found = in_low(text);
        assert!(matches!(&found[..], [one] if one.contains(problem)), "{text}: {found:?}");
    }
}

#[test]
fn comments_strings_and_test_code_do_not_count() {
    let text = r##"
        //! [`crate::high`]
        /* crate::high::A */
        const A: [&str; 2] = ["crate::high::A", r#"" crate::high::A"#]; // crate::high::A
        #[cfg(test)] use crate::high::{A, B};
        #[cfg(test)] #[expect(unused)] pub(crate) mod fixtures { use crate::high::A; }
        #[cfg(all(test, debug_assertions))] mod hooks { use crate::high::A; }
        #[cfg(test)] mod tests;"##;
    let files = [("src/low.rs", text), ("src/low/tests.rs", "use crate::high::A;")];
    assert_eq!(violations(&TABLE, &files), [""; 0]);
}

#[test]
fn an_upward_export_may_be_declared_but_not_used() {
    assert_eq!(in_low("pub use crate::high::Kept;"), [""; 0]);
    assert_eq!(in_low("use crate::high::Kept;").len(), 1);
    assert_eq!(in_low("pub use crate::high::Another;").len(), 1);
    let expected = ["src/low.rs:1: crate::low::Kept is for other crates: use crate::high::Kept"];
    assert_eq!(in_low("fn f() { self::Kept::new(); }"), expected);
}

#[test]
fn modules_and_rows_must_match() {
    let root = ("src/lib.rs", "mod error; mod low; mod high;\nmod new;\n#[cfg(test)] mod tests;");
    assert_eq!(
        violations(&TABLE, &[root, ("src/new.rs", "use crate::low::A;")]),
        [
            "src/lib.rs:2: module new is not in the table",
            "src/lib.rs: compat of the table is no module",
        ]
    );
}

#[test]
fn a_cycle_in_the_table_is_named() {
    let layers: &[Row] = &[("low", &["compat"]), ("high", &["low"]), ("compat", &["high"])];
    let expected = ["src/lib.rs: the table has a cycle: low -> compat -> high -> low"];
    assert_eq!(violations(&Table { layers, ..TABLE }, &[]), expected);
    let expected = ["src/lib.rs: the table has a cycle: error -> low -> error"];
    assert_eq!(violations(&Table { shared: &[("error", &["low"])], ..TABLE }, &[]), expected);
}

#[test]
fn a_file_that_cannot_be_followed_is_an_error() {
    for (text, problem) in
        [("#[path = \"a.rs\"] mod b;", "src/lib.rs:1"), ("fn f( {", "src/lib.rs")]
    {
        let error = scan::scan("src/lib.rs", &|_| Ok(text.to_owned())).err().unwrap();
        assert!(error.to_string().starts_with(problem), "{error}");
    }
}

#[test]
fn within_a_module_a_folder_uses_only_those_before_it() {
    let text = "mod api { struct Root; mod low { use super::high::A; use crate::api::Root; } \
                mod high { use super::low::B; use self::C; } }";
    let scan = scan::scan("src/lib.rs", &|_| Ok(text.to_owned())).unwrap();
    let expected = [
        "src/lib.rs:1: api::low -> api::high runs upward",
        "src/lib.rs:1: api::low -> api::Root runs upward",
    ];
    assert_eq!(upward_within("api", &["low", "high"], &scan), expected);
}
