//! Keeps root from leaving files in another user's directory: only their writer can read them.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::manifest::BACKUPS;

const ROOT: u32 = 0;

/// Refuses if this process would write as root, and the location is another user's.
pub(super) fn check_writer(directory: &str) -> Result<(), String> {
    let Some(owner) = owner(directory).filter(|owner| *owner != ROOT) else { return Ok(()) };
    // The file system decides: NFS or a disk without owners gives root's files to somebody else.
    let probe = tempfile::tempfile_in(directory).and_then(|file| file.metadata());
    if !probe.is_ok_and(|file| file.uid() == ROOT) {
        return Ok(());
    }
    let user = name(owner);
    Err(format!(
        "{directory} belongs to the user {user}, who could not read what root writes there: run the \
         command as that user, for example with `sudo -u '{user}'`"
    ))
}

/// What follows an error of permissions.
pub(super) fn advice(directory: &str) -> Option<String> {
    let user = name(owner(directory)?);
    Some(format!(
        "; the location belongs to the user {user}: run the command as that user, and give it the files \
         that root or another user has written, with `chown -R`"
    ))
}

/// Whoever has written the first backup, or else the owner of the directory.
fn owner(directory: &str) -> Option<u32> {
    let backups = fs::metadata(Path::new(directory).join(BACKUPS));
    Some(backups.or_else(|_| fs::metadata(directory)).ok()?.uid())
}

/// A user as `sudo` takes it.
fn name(uid: u32) -> String {
    name_in(&fs::read_to_string("/etc/passwd").unwrap_or_default(), uid)
}

fn name_in(passwd: &str, uid: u32) -> String {
    let named = passwd.lines().find_map(|line| {
        let mut fields = line.split(':');
        fields.next().filter(|_| fields.nth(1).and_then(|it| it.parse().ok()) == Some(uid))
    });
    named.map_or_else(|| format!("#{uid}"), str::to_owned)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::chown;

    use super::*;

    #[test]
    fn a_user_is_named_or_numbered() {
        let passwd = "root:x:0:7::/root:/bin/sh\n\nanchorhold:x:7:9::/:/bin/false\n";
        assert_eq!([7, 9].map(|uid| name_in(passwd, uid)), ["anchorhold", "#9"]);
    }

    #[test]
    fn root_writes_only_where_the_backups_are_its_own() {
        const OTHER: u32 = 54_321;
        let directory = tempfile::tempdir().unwrap();
        let (path, backups) = (directory.path().to_str().unwrap(), directory.path().join(BACKUPS));
        check_writer(path).unwrap();
        // Only root can give a directory away.
        if chown(path, Some(OTHER), None).is_err() {
            return;
        }
        assert!(check_writer(path).unwrap_err().contains("sudo -u '#54321'"));
        assert_eq!(fs::read_dir(path).unwrap().count(), 0);
        fs::create_dir(&backups).unwrap();
        check_writer(path).unwrap();
        chown(path, Some(ROOT), None).unwrap();
        chown(&backups, Some(OTHER), None).unwrap();
        check_writer(path).unwrap_err();
        assert!(advice(path).unwrap().contains("#54321"));
    }
}
