//! Small durable notes beside a group's snapshot files: `<shard>-<incarnation>.card`.
//!
//! A card says what a snapshot file cannot, because the file may come from another node. It is
//! replaced as a whole and stays when the group's files are removed.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;

use parking_lot::{Mutex, RwLock};

use super::SnapshotError;
use super::store::{SnapshotStore, group_prefix};
use crate::durable;
use crate::log_store::GroupId;

/// Bytes of the checksum behind a card's content.
const CHECKSUM_BYTES: usize = 4;

/// The cards that this process has read or written, in case somebody removes their files.
#[derive(Default)]
pub(super) struct Cards {
    known: Mutex<BTreeMap<GroupId, Vec<u8>>>,
    /// Readers and writers share it. Whoever restores a card holds it alone, and so overwrites no newer one.
    /// So does whoever writes in place, so that nobody reads half of that.
    writing: RwLock<()>,
}

impl SnapshotStore {
    /// A group's card; `None` if it never had one.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]; [`SnapshotError::Damaged`] if it is not what was written.
    pub fn card(&self, group: GroupId) -> Result<Option<Vec<u8>>, SnapshotError> {
        let path = self.card_path(group);
        let shared = self.cards.writing.read();
        let read = durable::read(self.fs(), &path);
        drop(shared);
        let read = read.map_err(|source| SnapshotError::Io { path: path.clone(), source })?;
        let Some(mut content) = read else {
            return Ok(self.cards.known.lock().get(&group).cloned());
        };
        let length = content.len().saturating_sub(CHECKSUM_BYTES);
        let checksum = content.split_off(length);
        if checksum != crc32c::crc32c(&content).to_le_bytes() {
            let reason = "the checksum of the card does not fit";
            return Err(SnapshotError::Damaged { path, offset: 0, reason });
        }
        self.cards.known.lock().entry(group).or_insert_with(|| content.clone());
        Ok(Some(content))
    }

    /// Replaces a group's card, durably.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]; the card is the old one or the new one then.
    pub fn set_card(&self, group: GroupId, content: &[u8]) -> Result<(), SnapshotError> {
        let _shared = self.cards.writing.read();
        self.write_card(group, content)?;
        self.cards.known.lock().insert(group, content.to_vec());
        Ok(())
    }

    /// Writes a card over one of the same length, durably. That needs no free space, but a crash may leave
    /// the card damaged.
    ///
    /// # Errors
    /// [`SnapshotError::Io`], with `StorageFull` if there is no such card.
    pub fn overwrite_card(&self, group: GroupId, content: &[u8]) -> Result<(), SnapshotError> {
        let _alone = self.cards.writing.write();
        let (path, bytes) = (self.card_path(group), with_checksum(content));
        let write = || match self.fs().open(&path) {
            Ok(file) if file.length()? == bytes.len() as u64 => {
                file.write_at(&bytes, 0).and_then(|()| file.sync_data())
            }
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Ok(_) | Err(_) => Err(ErrorKind::StorageFull.into()),
        };
        write().map_err(|source| SnapshotError::Io { path: path.clone(), source })?;
        self.cards.known.lock().insert(group, content.to_vec());
        Ok(())
    }

    /// Writes the known cards again whose files are gone.
    pub(super) fn restore_cards(
        &self,
        is_listed: &dyn Fn(&PathBuf) -> bool,
    ) -> Result<(), SnapshotError> {
        let groups = Vec::from_iter(self.cards.known.lock().keys().copied());
        for group in groups.into_iter().filter(|group| !is_listed(&self.card_path(*group))) {
            let _alone = self.cards.writing.write();
            let known = self.cards.known.lock().get(&group).cloned();
            let is_gone = matches!(durable::read(self.fs(), &self.card_path(group)), Ok(None));
            if let Some(content) = known.filter(|_| is_gone) {
                tracing::warn!(shard = group.shard, "writing a removed replica record again");
                self.write_card(group, &content)?;
            }
        }
        Ok(())
    }

    fn write_card(&self, group: GroupId, content: &[u8]) -> Result<(), SnapshotError> {
        let path = self.card_path(group);
        durable::replace(self.fs(), &path, &with_checksum(content))
            .map_err(|source| SnapshotError::Io { path, source })
    }

    fn card_path(&self, group: GroupId) -> PathBuf {
        let prefix = group_prefix(group);
        self.dir().join(format!("{}.card", prefix.trim_end_matches('-')))
    }
}

fn with_checksum(content: &[u8]) -> Vec<u8> {
    [content, &crc32c::crc32c(content).to_le_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fs::RealFs;

    const GROUP: GroupId = GroupId { shard: 7, incarnation: 2 };

    #[test]
    fn a_card_is_replaced_and_outlives_the_groups_files_and_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let store = SnapshotStore::open(Arc::new(RealFs), dir.path()).unwrap();
        assert_eq!(store.card(GROUP).unwrap(), None);
        store.set_card(GROUP, b"one").unwrap();
        store.set_card(GROUP, b"two").unwrap();
        store.remove_group(GROUP).unwrap();
        let store = SnapshotStore::open(Arc::new(RealFs), dir.path()).unwrap();
        assert_eq!(store.card(GROUP).unwrap().as_deref(), Some(&b"two"[..]));
        assert_eq!(store.groups(), []);
        assert_eq!(store.card(GroupId { incarnation: 1, ..GROUP }).unwrap(), None);
    }

    #[test]
    fn a_card_is_written_again_after_its_directory_was_removed() {
        let dir = tempfile::tempdir().unwrap();
        let open = || SnapshotStore::open(Arc::new(RealFs), &dir.path().join("s")).unwrap();
        open().set_card(GROUP, b"one").unwrap();
        let store = open();
        store.card(GROUP).unwrap();
        std::fs::remove_dir_all(store.dir()).unwrap();
        assert_eq!(store.card(GROUP).unwrap().as_deref(), Some(&b"one"[..]));
        store.check_files().unwrap();
        assert_eq!(open().card(GROUP).unwrap().as_deref(), Some(&b"one"[..]));
    }

    #[test]
    fn a_damaged_card_is_an_error_at_every_byte() {
        let dir = tempfile::tempdir().unwrap();
        let store = SnapshotStore::open(Arc::new(RealFs), dir.path()).unwrap();
        store.set_card(GROUP, b"abc").unwrap();
        let path = store.card_path(GROUP);
        let whole = std::fs::read(&path).unwrap();
        for position in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[position] ^= 1;
            std::fs::write(&path, &bytes).unwrap();
            assert!(store.card(GROUP).is_err(), "byte {position}");
            std::fs::write(&path, &whole[..position]).unwrap();
            assert!(store.card(GROUP).is_err(), "cut to {position}");
        }
    }
}
