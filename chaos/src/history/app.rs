//! What the values of the workload `app` mean, for its clients and its checker alike.
//!
//! A value names the user who wrote it. That of an anchor also decides its audience. An update stores
//! the feature map that its value stands for.

/// The value of an update that deletes a map, and of a read that finds none.
pub const NO_MAP: u64 = u64::MAX;
/// The value of a read whose map has bytes that nobody wrote.
pub const DAMAGED_MAP: u64 = 0;

/// Who sees an anchor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Its creator alone.
    Private,
    /// Its creator's group.
    Shared,
    /// Everybody.
    Public,
}

impl Audience {
    /// That of the anchor with this value.
    pub fn of(value: u64) -> Self {
        match value % 3 {
            0 => Self::Private,
            1 => Self::Shared,
            _ => Self::Public,
        }
    }
}

/// The one group of a user.
pub fn group_of(user: u32) -> u32 {
    user % 2
}

/// Whether a user may see the anchor with this value.
pub fn sees(user: u32, value: u64) -> bool {
    let creator = u32::try_from(value >> 40).unwrap_or(u32::MAX);
    match Audience::of(value) {
        Audience::Private => user == creator,
        Audience::Shared => group_of(user) == group_of(creator),
        Audience::Public => true,
    }
}
