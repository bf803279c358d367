//! Compiles the `.proto` files at the top of the workspace, without protoc, and writes their
//! descriptor set beside the code for reflection.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};

use prost::Message;
use prost_build::{Config, Service, ServiceGenerator};
use prost_types::FileDescriptorSet;
use prost_types::field_descriptor_proto::{Label, Type};

/// The methods that a device answers or calls.
const DEVICE_METHODS: [&str; 6] =
    ["Localize", "BuildMap", "BatchGetAnchors", "Locate", "ListAnchors", "GetFeatureMap"];
/// The fields that it has no use for.
const DEVICE_SKIPS: [&str; 4] = ["read", "serving", "session_token", "completeness"];
/// The methods whose anchors a node encodes itself, at most one of each service.
const ENCODED_METHODS: [&str; 2] = ["ListAnchors", "Locate"];

fn main() -> Result<(), Box<dyn Error>> {
    // Read when it runs: a build script may have been compiled for another copy of the sources.
    let manifest_dir = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?);
    // `proto` links to the workspace's directory, so `cargo package` copies the files into the
    // crate. A checkout without symbolic links, as on Windows, has a plain file there.
    let packaged = manifest_dir.join("proto");
    let root = if packaged.is_dir() { packaged } else { manifest_dir.join("../../proto") };
    println!("cargo:rerun-if-changed={}", root.display());
    let mut files = Vec::new();
    collect(&root, &mut files)?;
    files.sort();
    let descriptors = protox::compile(&files, [&root])?;
    // `compile_fds` ignores `file_descriptor_set_path`, so the set is written here.
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let mut config = Config::new();
    config.bytes(["."]).btree_map(["."]);
    if std::env::var_os("CARGO_FEATURE_SERVICES").is_some() {
        config.service_generator(Box::new(Services::new()));
    }
    if std::env::var_os("CARGO_FEATURE_JSON").is_some() {
        derive_json(&mut config, &descriptors);
    }
    config.compile_fds(descriptors)?;
    Ok(())
}

/// Derives serde for the messages that a device exchanges, and those within them. Mapping them by their
/// descriptors, as a node does, would make the WebAssembly module much larger.
fn derive_json(config: &mut Config, descriptors: &FileDescriptorSet) {
    const DERIVE: &str =
        "#[derive(serde::Serialize, serde::Deserialize)] #[serde(rename_all = \"camelCase\")]";
    let files = descriptors.file.iter().filter(|file| file.package() == "anchorhold.v1");
    let messages = files.flat_map(|file| &file.message_type);
    let mut left = BTreeMap::from_iter(messages.map(|message| (message.name(), message)));
    let both = |method| [format!("{method}Request"), format!("{method}Response")];
    let mut open = DEVICE_METHODS.map(both).concat();
    while let Some(name) = open.pop() {
        let Some(message) = left.remove(name.as_str()) else { continue };
        config.type_attribute(format!(".anchorhold.v1.{name}"), DERIVE);
        config.message_attribute(format!(".anchorhold.v1.{name}"), "#[serde(default)]");
        for field in &message.field {
            // Without the first dot, a path does not match the variants within it too.
            let mut add = |field: &str, attribute: &str| {
                let path = format!("anchorhold.v1.{name}.{field}");
                config.field_attribute(path, format!("#[serde({attribute})]"));
            };
            let (kind, is_list) = (
                field.type_name().rsplit('.').next().unwrap_or_default(),
                field.label() == Label::Repeated,
            );
            if DEVICE_SKIPS.contains(&field.name()) {
                add(field.name(), "skip");
                continue;
            }
            open.push(kind.to_owned());
            if let Some(at) = field.oneof_index.filter(|_| !field.proto3_optional()) {
                if message.field.iter().find(|it| it.oneof_index == Some(at)) == Some(field) {
                    add(message.oneof_decl[at.unsigned_abs() as usize].name(), "flatten");
                }
            } else if field.proto3_optional() || field.r#type() == Type::Message && !is_list {
                add(field.name(), "skip_serializing_if = \"Option::is_none\"");
            }
            let module = match (field.r#type(), kind) {
                (Type::Bytes, _) => "bytes",
                (Type::Uint64, _) => "uint64",
                (Type::Message, "Timestamp") => "time",
                (Type::Enum, "MissReason") => "miss_reason",
                (Type::Enum, "ResolveHint") => "resolve_hint",
                (Type::Enum, "DescriptorKind") if is_list => "descriptor_kinds",
                (Type::Enum, "DescriptorKind") => "descriptor_kind",
                (_, _) => continue,
            };
            add(field.name(), &format!("with = \"crate::json::{module}\""));
        }
    }
}

/// Writes clients and servers. Servers that anyone with a key may ask have a codec of their own.
struct Services {
    clients: Box<dyn ServiceGenerator>,
    servers: Box<dyn ServiceGenerator>,
    public_servers: Box<dyn ServiceGenerator>,
}

impl Services {
    fn new() -> Self {
        let only_servers = tonic_prost_build::configure().build_client(false);
        let public_servers = only_servers.clone().codec_path("crate::codec::CountingCodec");
        Self {
            clients: tonic_prost_build::configure().build_server(false).service_generator(),
            servers: only_servers.service_generator(),
            public_servers: public_servers.service_generator(),
        }
    }
}

impl ServiceGenerator for Services {
    fn generate(&mut self, service: Service, code: &mut String) {
        self.clients.generate(service.clone(), code);
        if let Some(service) = with_encoded_anchors(service.clone()) {
            code.push_str("#[doc(hidden)]\n");
            self.public_servers.generate(service, code);
        }
        match service.package.as_str() {
            "anchorhold.v1" => self.public_servers.generate(service, code),
            _ => self.servers.generate(service, code),
        }
    }
}

/// The trait that a node implements in place of a service with [`ENCODED_METHODS`]. It is the same on the wire.
fn with_encoded_anchors(mut service: Service) -> Option<Service> {
    let mut methods = service.methods.iter_mut().filter(|_| service.package == "anchorhold.v1");
    let method = methods.find(|method| ENCODED_METHODS.contains(&method.proto_name.as_str()))?;
    method.output_type = format!("crate::convert::Encoded<super::{}>", method.output_type);
    service.name = format!("Node{}", service.name);
    Some(service)
}

fn collect(directory: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    Ok(())
}
