//! `anchorhold man`: writes one man page for each command.

use std::fs;
use std::path::{Path, PathBuf};

use anchorhold_commands::context::output::{self, Format, counted};
use anyhow::Context as _;
use clap::{Args, Command};
use clap_mangen::Man;
use serde::Serialize;

/// Flags of `man`.
#[derive(Args, Debug)]
pub(crate) struct ManArgs {
    /// Output directory; created if it is missing, and pages of the same name are replaced
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, value_name = "FORM", default_value_t)]
    output: Format,
}

#[derive(Serialize)]
struct Written {
    directory: String,
    pages: Vec<String>,
}

/// Writes the pages of `root` and of every command below it.
///
/// # Errors
/// If the directory cannot be written.
pub(crate) fn run(args: &ManArgs, root: Command) -> anyhow::Result<()> {
    let directory = args.directory.display().to_string();
    fs::create_dir_all(&args.directory).with_context(|| format!("cannot create {directory}"))?;
    let mut root = root.disable_help_subcommand(true);
    // Gives each command its full name and the global flags.
    root.build();
    let written = Written { directory, pages: write_pages(&root, &args.directory)? };
    output::print(args.output, &written, || {
        let pages = counted(written.pages.len() as u64, "page");
        output::facts(&[("directory", written.directory.clone()), ("written", pages)])
    })
}

fn write_pages(command: &Command, directory: &Path) -> anyhow::Result<Vec<String>> {
    let source = concat!("anchorhold ", env!("CARGO_PKG_VERSION"));
    // An empty date would shift the later fields of the title line.
    let page = Man::new(command.clone()).date("\"\"").source(source).manual("Anchorhold Manual");
    let name = page.get_filename();
    page.generate_to(directory)
        .with_context(|| format!("cannot write {}", directory.join(&name).display()))?;
    let mut names = vec![name];
    for below in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        names.extend(write_pages(below, directory)?);
    }
    Ok(names)
}
