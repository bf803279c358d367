//! The API's descriptors, as the generators of the OpenAPI file and of the SDKs' code need them.

use std::sync::LazyLock;

use prost_reflect::{
    DescriptorPool, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor,
};

/// The package of the data API.
pub(super) const PUBLIC: &str = "anchorhold.v1";

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(anchorhold_proto::FILE_DESCRIPTOR_SET).unwrap());

fn files() -> impl Iterator<Item = FileDescriptor> {
    POOL.files().filter(|file| [PUBLIC, "anchorhold.admin.v1"].contains(&file.package_name()))
}

/// The methods that can be called with JSON, by path.
pub(super) fn methods() -> Vec<MethodDescriptor> {
    let services = files().flat_map(|file| Vec::from_iter(file.services()));
    let methods = services.flat_map(|service| Vec::from_iter(service.methods()));
    let mut methods = Vec::from_iter(methods.filter(|method| !method.is_client_streaming()));
    methods.sort_by_key(path);
    methods
}

pub(super) fn path(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

pub(super) fn is_public(method: &MethodDescriptor) -> bool {
    method.parent_service().package_name() == PUBLIC
}

/// The messages and enums of ours that these methods use, by name.
pub(super) fn types<'a>(methods: impl IntoIterator<Item = &'a MethodDescriptor>) -> Vec<Kind> {
    let ends = methods.into_iter().flat_map(|method| [method.input(), method.output()]);
    let (mut open, mut found) = (Vec::from_iter(ends.map(Kind::Message)), Vec::new());
    while let Some(kind) = open.pop() {
        if !full_name(&kind).starts_with("anchorhold.") || found.contains(&kind) {
            continue;
        }
        open.extend(kind.as_message().into_iter().flat_map(|it| it.fields().map(|it| it.kind())));
        if !kind.as_message().is_some_and(MessageDescriptor::is_map_entry) {
            found.push(kind);
        }
    }
    found.sort_by_key(|kind| full_name(kind).to_owned());
    found
}

/// The name of a message or an enum with its package. Empty for a scalar.
pub(super) fn full_name(kind: &Kind) -> &str {
    let of_enum = || kind.as_enum().map(|it| it.full_name());
    kind.as_message().map(MessageDescriptor::full_name).or_else(of_enum).unwrap_or_default()
}

/// The comment before an element, as one line.
pub(super) fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let locations = &file.file_descriptor_proto().source_code_info.as_ref().unwrap().location;
    let text = locations.iter().find(|it| it.path == path).unwrap().leading_comments();
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// A field's comment, which also names the fields that it excludes.
pub(super) fn field_comment(field: &FieldDescriptor) -> String {
    let text = comment(&field.parent_file(), field.path());
    let choices = field.containing_oneof().map(|oneof| Vec::from_iter(oneof.fields()));
    match choices.filter(|choices| 1 < choices.len()) {
        Some(choices) => {
            let names = Vec::from_iter(choices.iter().map(FieldDescriptor::json_name));
            format!("{text} Only one of {} is set.", names.join(", "))
        }
        None => text,
    }
}

/// `SOME_NAME` or `some_name` as `SomeName`.
pub(super) fn pascal_case(name: &str) -> String {
    let word = |word: &str| word[..1].to_uppercase() + &word[1..].to_lowercase();
    name.split(['_', '.']).map(word).collect()
}

/// `buf breaking` does not check these options, because the recorded releases have none.
#[test]
fn language_options_state_the_names_that_generators_choose_without_them() {
    for file in files() {
        let options = file.file_descriptor_proto().options.clone().unwrap_or_default();
        let (name, package) = (file.name(), file.package_name());
        let words = Vec::from_iter(package.split('.').map(pascal_case));
        assert_eq!(options.csharp_namespace(), words.join("."), "{name}");
        assert_eq!(options.swift_prefix(), words.join("_") + "_", "{name}");
        assert_eq!((options.java_package(), options.java_multiple_files()), (package, false));

        let (directory, stem) = name.trim_end_matches(".proto").rsplit_once('/').unwrap();
        let mut class = pascal_case(stem);
        let taken = format!("{package}.{class}");
        if POOL.get_message_by_name(&taken).is_some() || POOL.get_service_by_name(&taken).is_some()
        {
            class += "OuterClass";
        }
        assert_eq!(options.java_outer_classname(), class, "{name}");
        let go_name = words[words.len() - 2..].concat().to_lowercase();
        assert_eq!(options.go_package(), format!("anchorhold.dev/gen/{directory};{go_name}"));
    }
}
