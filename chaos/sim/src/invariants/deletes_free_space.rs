//! Deleting data frees a node's space, even if every write fails that needs space on its disk.

use std::time::Duration;

/// From the last delete until the space has returned. The scheduler may first take other replicas, 10 s apart.
pub const FREED_WITHIN: Duration = Duration::from_secs(60);

/// Judges the bytes of a disk's files, from when it became full to now. No file can have grown.
///
/// # Errors
/// If less than the deleted bytes has returned.
pub fn check(before_bytes: u64, now_bytes: u64, deleted_bytes: u64) -> Result<(), String> {
    let freed_bytes = before_bytes.saturating_sub(now_bytes);
    if deleted_bytes <= freed_bytes {
        return Ok(());
    }
    Err(format!(
        "{deleted_bytes} bytes of maps are deleted, and a full disk has freed {freed_bytes}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_that_keeps_deleted_bytes_is_found() {
        check(100, 40, 60).unwrap();
        check(100, 41, 60).unwrap_err();
    }
}
