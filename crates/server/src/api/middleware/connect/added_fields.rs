//! The fields that JSON responses leave out until the cluster is finalized.
//!
//! A client may send a part of a response back, to any node, and a node refuses a field that it does not
//! know. So a field that is added to a message of both requests and responses needs a row here. A test
//! compares the rows with the recorded releases. Fields with presence need none: unset, they are not written.

use anchorhold_consensus::{FORMAT_4, FORMAT_5};
use prost_types::FileDescriptorSet;

/// The format that a field needs, its message and its name.
const ADDED: &[(u32, &str, &str)] = &[
    (FORMAT_4, "anchorhold.v1.Anchor", "audience"),
    (FORMAT_4, "anchorhold.v1.Anchor", "links"),
    (FORMAT_4, "anchorhold.v1.FeatureMapSummary", "landmarks"),
    (FORMAT_4, "anchorhold.v1.FeatureMapSummary", "view_arc_deg"),
    (FORMAT_4, "anchorhold.admin.v1.Issuer", "groups_claim"),
    (FORMAT_5, "anchorhold.admin.v1.BackupAccount", "known_ids_issuers"),
    (FORMAT_5, "anchorhold.admin.v1.BackupAccount", "blocks"),
    (FORMAT_5, "anchorhold.admin.v1.BackupAccount", "erasures"),
    (FORMAT_5, "anchorhold.admin.v1.BackupAccount", "forgotten_erasures"),
];

/// Whether a cluster of this format lacks any of them.
pub(super) fn are_missing_in(format: u32) -> bool {
    ADDED.iter().any(|(needed, ..)| format < *needed)
}

/// Removes those that a cluster of this format lacks.
pub(super) fn remove(files: &mut FileDescriptorSet, format: u32) {
    for file in &mut files.file {
        let package = file.package().to_owned();
        for message in &mut file.message_type {
            let name = format!("{package}.{}", message.name());
            let is_later = |field: &str| {
                ADDED.iter().any(|it| format < it.0 && (it.1, it.2) == (name.as_str(), field))
            };
            message.field.retain(|field| !is_later(field.name()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use anchorhold_proto::FILE_DESCRIPTOR_SET;
    use prost::Message as _;
    use prost_reflect::{DescriptorPool, MessageDescriptor, MethodDescriptor};

    use super::*;

    /// The messages that the requests, or the responses, of a release can hold.
    fn reachable(
        pool: &DescriptorPool,
        root: fn(&MethodDescriptor) -> MessageDescriptor,
    ) -> BTreeSet<String> {
        let services = pool.services().filter(|it| it.package_name() != "anchorhold.peer.v1");
        let mut open: Vec<_> =
            services.flat_map(|it| Vec::from_iter(it.methods().map(|it| root(&it)))).collect();
        let mut names = BTreeSet::new();
        while let Some(message) = open.pop() {
            if names.insert(message.full_name().to_owned()) {
                open.extend(message.fields().filter_map(|it| it.kind().as_message().cloned()));
            }
        }
        names
    }

    #[test]
    fn before_finalize_no_response_has_a_field_that_the_previous_release_refuses() {
        let releases: [(u32, &[u8]); 6] = [
            (3, include_bytes!("../../../../../../tests/releases/30087d7/descriptor.binpb")),
            (4, include_bytes!("../../../../../../tests/releases/187d487/descriptor.binpb")),
            (5, include_bytes!("../../../../../../tests/releases/faa8318/descriptor.binpb")),
            (6, include_bytes!("../../../../../../tests/releases/0eb199f/descriptor.binpb")),
            (7, include_bytes!("../../../../../../tests/releases/eb5b640/descriptor.binpb")),
            (8, include_bytes!("../../../../../../tests/releases/c7ae13a/descriptor.binpb")),
        ];
        for (format, release) in releases {
            let release = DescriptorPool::decode(release).unwrap();
            let mut files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap();
            remove(&mut files, format);
            let ours = DescriptorPool::from_file_descriptor_set(files).unwrap();
            let sent = reachable(&ours, MethodDescriptor::output);
            let mut refused = Vec::new();
            for name in reachable(&release, MethodDescriptor::input).intersection(&sent) {
                let theirs = release.get_message_by_name(name).unwrap();
                for field in ours.get_message_by_name(name).unwrap().fields() {
                    if !field.supports_presence() && theirs.get_field(field.number()).is_none() {
                        refused.push(field.full_name().to_owned());
                    }
                }
            }
            assert_eq!(refused, [""; 0], "format {format}");
        }
    }
}
