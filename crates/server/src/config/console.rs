//! The web console's tile source: which URLs are valid, and what its page may then fetch.

use super::{ConfigError, NodeConfig, wrong};

impl NodeConfig {
    pub(super) fn validate_console(&self) -> Result<(), ConfigError> {
        match &self.console_tiles_url {
            Some(url) if tiles_prefix(url).is_none() => Err(wrong(
                "console_tiles_url",
                format!(
                    "{url:?} is not a tile URL: write https://host/path/{{z}}/{{x}}/{{y}}.png, \
                     with one host name or IPv4 address"
                ),
            )),
            Some(_) | None => Ok(()),
        }
    }
}

/// The directory that holds every tile of a URL template, as a source of a Content Security Policy.
/// `None` if `url` is not a template, or if its directory could widen the policy or end a directive.
pub(crate) fn tiles_prefix(url: &str) -> Option<&str> {
    let is_template = ["{z}", "{x}", "{y}"].iter().all(|part| url.contains(part));
    let fixed = url.split(['{', '?', '#']).next()?;
    let prefix = fixed.get(..=fixed.rfind('/')?)?;
    let rest = prefix.strip_prefix("https://").or_else(|| prefix.strip_prefix("http://"))?;
    let (authority, path) = rest.split_once('/')?;
    let (host, port) = authority.split_once(':').unwrap_or((authority, "443"));
    let is_plain = |text: &str, others: &str| {
        text.chars().all(|it| it.is_ascii_alphanumeric() || others.contains(it))
    };
    let is_host = !host.is_empty() && is_plain(host, ".-") && port.parse::<u16>().is_ok();
    (is_template && is_host && is_plain(path, "/.-_~%@")).then_some(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tile_source_is_one_directory_of_one_host() {
        for (url, prefix) in [
            ("https://tiles.example/{z}/{x}/{y}.png", "https://tiles.example/"),
            ("http://10.0.0.7:81/a/b/t{z}/{x}/{y}?key=k", "http://10.0.0.7:81/a/b/"),
            ("https://tiles.example/a/get?style=b/c&z={z}&x={x}&y={y}", "https://tiles.example/a/"),
        ] {
            assert_eq!(tiles_prefix(url), Some(prefix));
        }
        for bad in [
            "",
            "https://tiles.example/",
            "tiles.example/{z}/{x}/{y}",
            "https://{s}.tiles.example/{z}/{x}/{y}",
            "https://*.example/{z}/{x}/{y}",
            "https://tiles.example:*/{z}/{x}/{y}",
            "https://user:secret@tiles.example/{z}/{x}/{y}",
            "https://tiles.example/; script-src */{z}/{x}/{y}",
        ] {
            let console_tiles_url = Some(bad.to_owned());
            let config = NodeConfig { console_tiles_url, ..NodeConfig::default() };
            assert!(config.validate().unwrap_err().to_string().contains("tile URL"), "{bad}");
        }
    }
}
