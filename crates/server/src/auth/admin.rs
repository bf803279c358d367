//! The admin keys that a node accepts, and their roles.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Caller;

/// What an admin key may do. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AdminRole {
    /// Reads the state of the cluster and its accounts, but no anchors.
    Viewer,
    /// Also takes backups, and so reads all anchors and the hashes of all keys.
    Backup,
    /// Everything.
    Admin,
}

/// Who holds a named admin key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamedAdmin {
    /// The key's name in the configuration.
    pub name: String,
    /// What it may do.
    pub role: AdminRole,
}

/// An admin key that a node accepts.
#[derive(Clone, Debug)]
pub(crate) struct AcceptedKey {
    /// SHA-256 of the key.
    pub(crate) digest: [u8; 32],
    /// `None` for `admin_key`, which has the role admin.
    pub(crate) holder: Option<Arc<NamedAdmin>>,
}

impl AdminRole {
    /// Its name in the configuration, in logs and on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Backup => "backup",
            Self::Admin => "admin",
        }
    }
}

impl AcceptedKey {
    pub(super) fn caller(&self) -> Caller {
        self.holder.clone().map_or(Caller::Admin, Caller::NamedAdmin)
    }
}
