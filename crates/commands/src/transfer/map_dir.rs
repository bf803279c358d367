//! A directory of feature maps, beside a file of anchors: `export` fills it, `import` reads it.
//!
//! Each map is a file named by the SHA-256 of its content, which is what the anchors in the other
//! file say of it. Anchors with the same map share a file, and one that is there is not fetched again.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use anchorhold_client::v1;
use anchorhold_proto::text::to_hex;
use anyhow::Context as _;
use sha2::{Digest, Sha256};

/// Files begun by this process.
static PARTS: AtomicU64 = AtomicU64::new(0);

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct MapDir(PathBuf);

impl MapDir {
    /// A directory to read from.
    pub(crate) fn open(dir: &Path) -> Self {
        Self(dir.to_owned())
    }

    /// A directory to write to, made if there is none.
    ///
    /// # Errors
    /// If it cannot be made.
    pub(crate) fn create(dir: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(Self(dir.to_owned()))
    }

    /// The directory that belongs to a file of anchors by default: `FILE.maps`. Its first map makes it.
    pub(crate) fn beside(file: &Path) -> Self {
        let mut dir = file.as_os_str().to_owned();
        dir.push(".maps");
        Self(dir.into())
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.0
    }

    fn path(&self, sha256: &[u8]) -> PathBuf {
        self.0.join(to_hex(sha256))
    }

    /// What is wrong with the file of a map, as far as its length tells.
    pub(crate) fn problem(&self, map: &v1::FeatureMapSummary) -> Option<String> {
        let path = self.path(&map.sha256);
        match fs::metadata(&path) {
            Ok(found) if found.len() == u64::from(map.size_bytes) => None,
            Ok(found) => Some(format!(
                "the feature map {} has {} bytes, not {}",
                path.display(),
                found.len(),
                map.size_bytes
            )),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Some(format!("there is no feature map {}", path.display()))
            }
            Err(error) => Some(format!("the feature map {}: {error}", path.display())),
        }
    }

    /// Writes a map unless it is there. Returns what its anchor says of it.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn write(&self, map: v1::FeatureMap) -> anyhow::Result<v1::FeatureMapSummary> {
        let sha256: [u8; 32] = Sha256::digest(&map.content).into();
        let summary = v1::FeatureMapSummary {
            format: map.format,
            size_bytes: u32::try_from(map.content.len()).unwrap_or(u32::MAX),
            sha256: sha256.to_vec().into(),
            ..Default::default()
        };
        if self.problem(&summary).is_some() {
            let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.0);
            made.with_context(|| format!("cannot create {}", self.0.display()))?;
            let path = self.path(&sha256);
            // Whoever breaks this off leaves no half of a map under its name. Two may write the same.
            let number = PARTS.fetch_add(1, Ordering::Relaxed);
            let part = path.with_extension(format!("{}-{number}.part", std::process::id()));
            let written = fs::write(&part, &map.content).and_then(|()| fs::rename(&part, &path));
            written.with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(summary)
    }

    /// Waits until no other export prunes it, and locks it. `None` if it does not exist.
    pub(crate) fn lock(&self) -> Option<fs::File> {
        let dir = Some(&self.0).filter(|it| it.is_dir()).and_then(|it| fs::File::open(it).ok())?;
        // Some file systems have no locks.
        drop(dir.lock());
        Some(dir)
    }

    /// Deletes the maps whose hexadecimal hashes are not in `named`, and half-written ones. Leaves a
    /// symbolic link alone, because other exports may share its target.
    ///
    /// # Errors
    /// If the directory cannot be read, or a file cannot be deleted.
    pub(crate) fn prune(&self, named: &BTreeSet<String>) -> std::io::Result<()> {
        if !fs::symlink_metadata(&self.0).is_ok_and(|it| it.is_dir()) {
            return Ok(());
        }
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            let name = entry.file_name();
            let Some((hash, rest)) = name.to_str().and_then(|it| it.split_at_checked(64)) else {
                continue;
            };
            let is_hash = hash.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
            let is_part = rest.strip_suffix(".part").is_some_and(|it| it.starts_with('.'));
            let is_unused = is_part || (rest.is_empty() && !named.contains(hash));
            if is_hash && is_unused && !entry.file_type()?.is_dir() {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Reads a map.
    ///
    /// # Errors
    /// If it cannot be read, or is not what its name says.
    pub(crate) fn read(&self, map: &v1::FeatureMapSummary) -> anyhow::Result<v1::FeatureMap> {
        let path = self.path(&map.sha256);
        let content = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let is_it = Sha256::digest(&content).as_slice() == &map.sha256[..];
        anyhow::ensure!(is_it, "{} is damaged: its name is not its SHA-256", path.display());
        Ok(v1::FeatureMap { format: map.format.clone(), content: content.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_is_read_back_unless_it_was_changed() {
        let dir = tempfile::tempdir().unwrap();
        let maps = MapDir::create(&dir.path().join("maps")).unwrap();
        let map = v1::FeatureMap { format: "orb/1".to_owned(), content: vec![7; 100].into() };
        let summary = maps.write(map.clone()).unwrap();
        assert_eq!(maps.write(map.clone()).unwrap(), summary);
        assert_eq!((maps.problem(&summary), maps.read(&summary).unwrap()), (None, map));
        let path = maps.path(&summary.sha256);
        fs::write(&path, [8; 100]).unwrap();
        assert!(maps.read(&summary).unwrap_err().to_string().contains("damaged"));
        fs::write(&path, [8; 99]).unwrap();
        assert!(maps.problem(&summary).unwrap().contains("99 bytes, not 100"));
        fs::remove_file(&path).unwrap();
        assert!(maps.problem(&summary).unwrap().contains("no feature map"));
    }
}
