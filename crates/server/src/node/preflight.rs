//! The checks of a node's start that come before its data directory and its ports.

use std::path::Path;

use anchorhold_mapping::Aliked;

use super::aliked_weights;
use super::tls::Tls;
use crate::audit::{self, LogKind};
use crate::config::{ConfigError, NodeConfig};

/// Checks the settings and the files that they name, as a start does, and writes nothing.
///
/// # Errors
/// The first setting that a start would refuse.
pub fn check(config: &NodeConfig) -> Result<(), ConfigError> {
    run(config, audit::check_without_creating).map(drop)
}

/// The same for a node that starts: creates the logs, and returns the certificates and the network.
pub(super) fn prepare(config: &NodeConfig) -> Result<(Tls, Option<Aliked>), ConfigError> {
    run(config, audit::check)
}

fn run(
    config: &NodeConfig,
    check_log: fn(LogKind, &Path) -> Result<(), ConfigError>,
) -> Result<(Tls, Option<Aliked>), ConfigError> {
    config.validate()?;
    config.audit_log.as_deref().map_or(Ok(()), |it| check_log(LogKind::AUDIT, it))?;
    config.resolve_log.as_deref().map_or(Ok(()), |it| check_log(LogKind::RESOLVE, it))?;
    let aliked = config.aliked_weights.as_deref().map(aliked_weights::load).transpose()?;
    Ok((Tls::load(config)?, aliked))
}
