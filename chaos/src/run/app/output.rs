//! Keeps the end of an app's output, without the app's key.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use parking_lot::Mutex;

const OUTPUT_BYTES_MAX: usize = 64 * 1_024;
/// How long the pipe may stay open after the app was ended. Only a process that escaped holds it then.
const CLOSE_MAX: Duration = Duration::from_secs(5);

/// Output that a thread reads.
pub(super) struct Output {
    tail: SharedTail,
    /// Disconnects when the pipe has closed. The lock only makes it `Sync`.
    closed: Mutex<Receiver<()>>,
}

#[derive(Clone)]
struct SharedTail(Arc<Mutex<Tail>>);

struct Tail {
    key: Vec<u8>,
    /// The last bytes. A key's length more than is shown, so that no key is cut in two.
    bytes: Vec<u8>,
    total_bytes: u64,
}

impl Output {
    pub(super) fn read(mut pipe: impl Read + Send + 'static, key: &str) -> io::Result<Self> {
        let tail = Tail { key: key.into(), bytes: Vec::new(), total_bytes: 0 };
        let tail = SharedTail(Arc::new(Mutex::new(tail)));
        let (open, closed) = channel();
        let mut sink = tail.clone();
        std::thread::Builder::new().spawn(move || {
            // What was read before an error is still shown.
            drop(io::copy(&mut pipe, &mut sink));
            drop(open);
        })?;
        Ok(Self { tail, closed: Mutex::new(closed) })
    }

    /// Waits for the end of the output. Returns its last part, and the number of bytes before that.
    pub(super) fn finish(&self) -> (String, u64) {
        _ = self.closed.lock().recv_timeout(CLOSE_MAX);
        let Tail { key, bytes, total_bytes } = &mut *self.tail.0.lock();
        for start in 0..bytes.len() {
            if bytes[start..].starts_with(key) {
                bytes[start..start + key.len()].fill(b'*');
            }
        }
        let shown = &bytes[bytes.len().saturating_sub(OUTPUT_BYTES_MAX)..];
        (String::from_utf8_lossy(shown).into_owned(), *total_bytes - shown.len() as u64)
    }
}

impl Write for SharedTail {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        let Tail { key, bytes, total_bytes } = &mut *self.0.lock();
        *total_bytes += more.len() as u64;
        bytes.extend_from_slice(more);
        bytes.drain(..bytes.len().saturating_sub(OUTPUT_BYTES_MAX + key.len()));
        Ok(more.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    /// The output of an app that writes twice.
    fn kept(first: &[u8], second: &[u8]) -> (String, u64) {
        let pipe = Cursor::new(first.to_vec()).chain(Cursor::new(second.to_vec()));
        Output::read(pipe, "secret").unwrap().finish()
    }

    #[test]
    fn a_key_is_hidden_even_if_it_is_written_in_parts() {
        assert_eq!(kept(b"secret\xff sec", b"ret\n"), ("******\u{fffd} ******\n".to_owned(), 0));
    }

    #[test]
    fn long_output_is_cut_at_its_start_and_shows_no_part_of_a_key() {
        let last = ".".repeat(OUTPUT_BYTES_MAX - 3);
        let first = format!("{}secret", "x".repeat(1_000_000));
        assert_eq!(kept(first.as_bytes(), last.as_bytes()), (format!("***{last}"), 1_000_003));
    }
}
