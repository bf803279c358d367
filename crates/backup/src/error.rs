//! Why a backup, a check or a restore failed.

use std::fmt;

use anchorhold_client::ClientError;

/// The problem of an archived file.
pub(crate) const ARCHIVED: &str = "archived: its storage class cannot be read";

/// Why a backup, a check or a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The location or its credentials cannot be used as they are given.
    #[error("{0}")]
    InvalidLocation(String),
    /// The location has refused, or does not answer.
    #[error("cannot {action} {path}")]
    Storage {
        /// What was tried, such as `read`.
        action: &'static str,
        /// The file or directory, with its location.
        path: String,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The cluster has refused, or does not answer.
    #[error("cannot {action}")]
    Cluster {
        /// What was tried.
        action: String,
        /// The cause.
        #[source]
        source: ClientError,
    },
    /// A node's answer contradicts the API.
    #[error("a node sent {0}")]
    InvalidAnswer(&'static str),
    /// There is no such backup or account.
    #[error("{0}")]
    NotFound(String),
    /// What was asked for does not fit the cluster or the backup. Nothing was written.
    #[error("{0}")]
    Conflict(String),
    /// A newer release wrote the file.
    #[error(
        "{path} has backup format {found}; this release reads formats up to {}",
        crate::manifest::FORMAT
    )]
    UnknownFormat {
        /// The file.
        path: String,
        /// Its format.
        found: u64,
    },
    /// Files are missing, archived, or not what was written. At least one is named.
    #[error("the backup is damaged: {}", .0.iter().map(Problem::to_string).collect::<Vec<_>>().join("; "))]
    Damaged(Vec<Problem>),
}

/// What is wrong with one file.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Problem {
    /// Its path within the location.
    pub file: String,
    /// What is wrong, for people.
    pub problem: String,
}

impl BackupError {
    pub(crate) fn damaged(file: &str, problem: impl fmt::Display) -> Self {
        Self::Damaged(vec![Problem { file: file.to_owned(), problem: problem.to_string() }])
    }
}

impl Problem {
    /// Whether the file is there, in a storage class that cannot be read.
    pub fn is_archived(&self) -> bool {
        self.problem == ARCHIVED
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file, self.problem)
    }
}
