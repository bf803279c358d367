//! Compiles the `.proto` files at the top of the workspace, without protoc, and writes their
//! descriptor set beside the code for reflection.

use std::error::Error;
use std::path::{Path, PathBuf};

use prost::Message;
use prost_build::{Config, Service, ServiceGenerator};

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
    // A release had these, and prost does not derive them beside a repeated message.
    for message in ["Issuer", "KnownIdsIssuer", "SetIssuerRequest"] {
        config.message_attribute(format!(".anchorhold.admin.v1.{message}"), "#[derive(Eq, Hash)]");
    }
    config.compile_fds(descriptors)?;
    Ok(())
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
        match service.package.as_str() {
            "anchorhold.v1" => self.public_servers.generate(service, code),
            _ => self.servers.generate(service, code),
        }
    }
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
