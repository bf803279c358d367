//! SHA-256 by `ring`, which is twice as fast as `sha2` on a CPU without SHA instructions. Hashing is
//! the largest cost of copying a shard with feature maps.

use ring::digest::{Context, SHA256};

/// A digest that is being computed.
#[derive(Clone)]
pub(crate) struct Sha256(Context);

impl Sha256 {
    pub(crate) fn new_with_prefix(bytes: &[u8]) -> Self {
        let mut hasher = Self(Context::new(&SHA256));
        hasher.update(bytes);
        hasher
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn finish(self) -> [u8; 32] {
        let mut digest = [0; 32];
        digest.copy_from_slice(self.0.finish().as_ref());
        digest
    }
}
