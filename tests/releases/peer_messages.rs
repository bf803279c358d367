//! Checks message types against the bytes that a release sent to its peers. The unit tests of `consensus`
//! and `server` include this file, because most of those types are private.
//!
//! A recording has one sample a line: the message's name, its bytes in hexadecimal and its value as JSON,
//! separated by tabs. The JSON shows two fields of one type that have changed places, which the bytes
//! alone would not. It is empty where a message has no stable JSON form.

use anchorhold_proto::text::to_hex;
use serde::Serialize;

/// The samples of a recording that have not been checked yet.
pub(crate) struct Recording {
    samples: Vec<[&'static str; 3]>,
}

impl Recording {
    pub(crate) fn new(text: &'static str) -> Self {
        let fields = |line: &'static str| line.split('\t').collect::<Vec<_>>().try_into().unwrap();
        Self { samples: text.lines().map(fields).collect() }
    }

    /// Each sample of that name decodes to its recorded value, and encodes to the same bytes again.
    pub(crate) fn check<T: Serialize, Bytes: AsRef<[u8]>, Error: std::fmt::Debug>(
        &mut self,
        name: &str,
        decode: impl Fn(&[u8]) -> Result<T, Error>,
        encode: impl Fn(&T) -> Bytes,
    ) {
        let samples: Vec<_> = self.samples.extract_if(.., |sample| sample[0] == name).collect();
        assert!(!samples.is_empty(), "no sample of {name}");
        for [_, hex, json] in samples {
            let value = decode(&from_hex(hex)).expect(hex);
            assert_eq!(to_hex(encode(&value).as_ref()), hex, "{name}");
            if !json.is_empty() {
                assert_eq!(serde_json::to_string(&value).unwrap(), json, "{name}");
            }
        }
    }

    pub(crate) fn assert_all_checked(self, retired: &[&str]) {
        assert_eq!(self.samples.iter().find(|sample| !retired.contains(&sample[0])), None);
    }
}

pub(crate) fn from_hex(hex: &str) -> Vec<u8> {
    let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}
