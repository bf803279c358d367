//! Refuses a condition of a filter that JSON gives as empty. Protobuf would drop it, and every anchor
//! would match.

use anchorhold_proto::FieldError;
use anchorhold_proto::text::snake_case;
use serde::Deserialize;
use serde_json::{Map, Value};

/// The conditions that tell users' anchors apart.
const SELECTING: [&str; 3] = ["creator", "tags_any", "linked_to"];
/// The fields that the device library of 0.8.0 writes even if they are empty, and that no SDK removes.
const COLLECTIONS: [&str; 3] = ["properties", "tags_all", "tags_any"];

#[derive(Deserialize)]
struct Filters {
    filter: Option<Map<String, Value>>,
    #[serde(alias = "linkedFilter")]
    linked_filter: Option<Map<String, Value>>,
}

/// Checks the filters of a request that has been parsed already.
pub(super) fn check(json: &[u8]) -> Result<(), FieldError> {
    let Filters { filter, linked_filter } =
        serde_json::from_slice(json).map_err(|error| FieldError::invalid("request", error))?;
    for (name, filter) in [("filter", filter), ("linked_filter", linked_filter)] {
        let fields = filter.iter().flatten().map(|(field, value)| (snake_case(field), value));
        let fields = Vec::from_iter(fields);
        let states = |name: &&str| fields.iter().any(|it| it.0 == *name);
        let has_collections = COLLECTIONS.iter().all(states);
        // Such a client writes out default values, so its empty conditions are unset ones.
        if has_collections && SELECTING.iter().all(states) {
            continue;
        }
        // The TypeScript SDK of 0.8.0 removes only empty texts from a download's filter, which always has
        // one of these two fields.
        let is_download = has_collections && ["feature_map_format", "linked_to"].iter().any(states);
        let is_checked = |it: &str| SELECTING.contains(&it) && !(is_download && it == "tags_any");
        let is_empty = |it: &Value| {
            it.is_null() || it.as_str() == Some("") || it.as_array().is_some_and(Vec::is_empty)
        };
        let dropped = fields.iter().find(|it| is_checked(it.0.as_str()) && is_empty(it.1));
        if let Some((field, _)) = dropped {
            let problem = "must not be empty or null: it would match every anchor. Leave out a \
                           condition that you do not want";
            return Err(FieldError::invalid(format!("{name}.{field}"), problem));
        }
    }
    Ok(())
}
