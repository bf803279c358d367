//! A directory that becomes an archive, and the files that both archives hold.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::{Release, text};
use crate::step::{command, output};

pub(super) struct Tree {
    top: PathBuf,
}

impl Tree {
    pub(super) fn new(top: PathBuf) -> Self {
        Self { top }
    }

    /// Adds the binary, its notices, changelog, man pages and completions below `prefix`, which is empty or ends
    /// with a slash. `zsh_directory` is the one in `share/zsh` that zsh searches below that prefix.
    pub(super) fn add_program(
        &self,
        release: &Release<'_>,
        prefix: &str,
        zsh_directory: &str,
    ) -> anyhow::Result<()> {
        self.copy(release.binary, &format!("{prefix}bin/anchorhold"))?;
        let binary = text(release.binary)?;
        let documents = format!("{prefix}share/doc/anchorhold");
        self.write(&format!("{documents}/THIRD-PARTY-NOTICES"), release.notices.to_owned())?;
        self.copy(&release.root.join("CHANGELOG.md"), &format!("{documents}/changelog"))?;
        command(&self.top.join(documents), "gzip", &["-9n", "changelog"], &[])?;
        let pages = self.top.join(format!("{prefix}share/man/man1"));
        fs::create_dir_all(&pages)?;
        output(&pages, binary, &["man", "."])?;
        command(&pages, "gzip", &["-9nr", "."], &[])?;
        for (shell, path) in [
            ("bash", "bash-completion/completions/anchorhold"),
            ("fish", "fish/vendor_completions.d/anchorhold.fish"),
            ("zsh", &format!("zsh/{zsh_directory}/_anchorhold")),
        ] {
            let script = output(&self.top, binary, &["completions", shell])?;
            self.write(&format!("{prefix}share/{path}"), script)?;
        }
        Ok(())
    }

    /// Copies a file, which stays executable if it is.
    pub(super) fn copy(&self, source: &Path, path: &str) -> anyhow::Result<()> {
        let copied = fs::copy(source, self.create_parents(path)?);
        copied.map(drop).with_context(|| format!("cannot copy {}", source.display()))
    }

    pub(super) fn write(&self, path: &str, content: String) -> anyhow::Result<()> {
        fs::write(self.create_parents(path)?, content)
            .with_context(|| format!("cannot write {path}"))
    }

    /// Gives all files the same time, and modes that do not depend on the umask.
    pub(super) fn finish(&self, time: &str) -> anyhow::Result<()> {
        command(&self.top, "chmod", &["-R", "u=rwX,go=rX,a-s", "."], &[])?;
        let time = format!("--date=@{time}");
        command(&self.top, "find", &[".", "-exec", "touch", &time, "{}", "+"], &[])?;
        Ok(())
    }

    fn create_parents(&self, path: &str) -> anyhow::Result<PathBuf> {
        let path = self.top.join(path);
        fs::create_dir_all(path.parent().unwrap_or(&self.top))?;
        Ok(path)
    }
}
