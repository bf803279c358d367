//! The Debian package, built by `dpkg-deb` from the files in `deploy/package`.

use std::process::Command;
use std::{env, fs};

use anyhow::Context as _;

use super::tree::Tree;
use super::{Release, text};
use crate::step::{command, output};

/// Writes the package and returns its name; `None` on a system without `dpkg-deb`.
pub(super) fn pack(release: &Release<'_>) -> anyhow::Result<Option<String>> {
    if Command::new("dpkg-deb").arg("--version").output().is_err() {
        eprintln!("    SKIPPED the Debian package: dpkg-deb is not installed");
        return Ok(None);
    }
    let (top, sources) = (release.scratch.join("debian"), release.root.join("deploy/package"));
    let tree = Tree::new(top.clone());
    tree.add_program(release, "usr/", "vendor-completions")?;
    for (source, path) in [
        ("anchorhold.service", "lib/systemd/system/anchorhold.service"),
        ("anchorhold-backup.service", "lib/systemd/system/anchorhold-backup.service"),
        ("anchorhold.toml", "etc/anchorhold/anchorhold.toml"),
        ("debian/copyright", "usr/share/doc/anchorhold/copyright"),
    ] {
        tree.copy(&sources.join(source), path)?;
    }
    let sums = output(&top, "find", &["lib", "usr", "-type", "f", "-exec", "md5sum", "{}", "+"])?;
    let mut sums: Vec<&str> = sums.split_inclusive('\n').collect();
    sums.sort_unstable();
    let size = output(&top, "du", &["-sk", "--apparent-size"])?;
    let elf = output(&top, "readelf", &["--dynamic", "--version-info", text(release.binary)?])?;
    let architecture = output(&top, "dpkg", &["--print-architecture"])?;
    // A tilde sorts a pre-release before its release.
    let (version, architecture) = (release.version.replace('-', "~"), architecture.trim());
    let control = fs::read_to_string(sources.join("debian/control"))?
        .replace("@VERSION@", &version)
        .replace("@ARCHITECTURE@", architecture)
        .replace("@MAINTAINER@", &maintainer())
        .replace("@INSTALLED_SIZE@", size.split('\t').next().context("du printed no size")?)
        .replace("@LIBRARIES@", &libraries(&elf));
    tree.write("DEBIAN/control", control)?;
    tree.write("DEBIAN/md5sums", sums.concat())?;
    for name in ["conffiles", "postinst", "prerm", "postrm"] {
        tree.copy(&sources.join("debian").join(name), &format!("DEBIAN/{name}"))?;
    }
    tree.finish(release.time)?;
    let file = format!("anchorhold_{version}_{architecture}.deb");
    let level = format!("-z{}", release.level);
    let arguments = ["--root-owner-group", "-Zgzip", &level, "--build", "debian", &file];
    command(release.scratch, "dpkg-deb", &arguments, &[("SOURCE_DATE_EPOCH", release.time)])?;
    Ok(Some(file))
}

fn maintainer() -> String {
    let name = env::var("DEBFULLNAME").unwrap_or_else(|_| "Anchorhold maintainers".to_owned());
    let email = env::var("DEBEMAIL").unwrap_or_else(|_| "anchorhold@example.org".to_owned());
    format!("{name} <{email}>")
}

/// The packages that a binary needs, each followed by a comma, from what `readelf` prints of it.
fn libraries(elf: &str) -> String {
    let minors = elf.split("GLIBC_2.").skip(1).filter_map(|rest| {
        rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse::<u32>().ok()
    });
    let libc = minors.max().map(|minor| format!("libc6 (>= 2.{minor}), ")).unwrap_or_default();
    if elf.contains("libgcc_s.so") { libc + "libgcc-s1, " } else { libc }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_package_needs_the_newest_glibc_that_the_binary_names() {
        let elf = "[libgcc_s.so.1] Name: GLIBC_2.9 Name: GLIBC_2.35 Name: GLIBC_2.2.5";
        assert_eq!(libraries(elf), "libc6 (>= 2.35), libgcc-s1, ");
        assert_eq!(libraries("There is no dynamic section in this file."), "");
    }
}
