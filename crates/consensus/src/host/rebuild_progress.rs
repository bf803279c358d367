//! How far a start has come with the shards whose state it rebuilds: a state that was discarded takes
//! minutes, and whoever waits for the node wants to know.

use anchorhold_model::ShardId;

/// The shards of a node whose state has to come from their snapshot files.
pub(super) struct Rebuild {
    done: usize,
    count: usize,
}

impl Rebuild {
    /// Tells that so many are before it.
    pub(super) fn begin(count: usize) -> Self {
        if 0 < count {
            tracing::info!(shards = count, "rebuilding states from snapshot files");
        }
        Self { done: 0, count }
    }

    /// Tells that one more is dealt with.
    pub(super) fn finished(&mut self, shard: ShardId) {
        self.done += 1;
        tracing::info!(shard = shard.0, "rebuilding states: {} of {} done", self.done, self.count);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Told(Arc<Mutex<Vec<u8>>>);

    impl Write for Told {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn each_rebuilt_shard_tells_how_many_are_left() {
        let told = Told::default();
        let writer = told.clone();
        let log = tracing_subscriber::fmt().with_writer(move || writer.clone()).with_ansi(false);
        tracing::subscriber::with_default(log.finish(), || {
            Rebuild::begin(0);
            let mut rebuild = Rebuild::begin(2);
            rebuild.finished(ShardId(7));
            rebuild.finished(ShardId(9));
        });
        let told = String::from_utf8(told.0.lock().clone()).unwrap();
        let lines: Vec<&str> = told.lines().collect();
        assert_eq!(lines.len(), 3, "{told}");
        assert!(lines[0].ends_with("rebuilding states from snapshot files shards=2"), "{told}");
        assert!(lines[1].ends_with("rebuilding states: 1 of 2 done shard=7"), "{told}");
        assert!(lines[2].ends_with("rebuilding states: 2 of 2 done shard=9"), "{told}");
    }
}
