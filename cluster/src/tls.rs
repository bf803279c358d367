//! The CA and the certificates of a cluster that speaks TLS.
//!
//! They lie in the folder `tls` of the cluster's data directory. A cluster speaks TLS if that holds a
//! CA's certificate, so other processes and later starts find out from the directory alone. A node
//! gets a new certificate at each start, for the addresses that it has then.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anchorhold_tls::generate::{Authority, Kind, Request};

use crate::state::{ClusterState, NodeState};
use crate::{HttpPort, write_secret};

/// The folder of a cluster's data directory that holds its certificates and their keys.
pub const TLS_FOLDER: &str = "tls";
const CA_FILE: &str = "ca.crt";
const CA_KEY_FILE: &str = "ca.key";
const CA_DAYS: u32 = 3650;
const NODE_DAYS: u32 = 365;

impl ClusterState {
    /// The certificate that clients must trust; `None` if the cluster speaks plaintext.
    pub fn ca_file(&self) -> Option<PathBuf> {
        self.nodes.first()?.ca_file()
    }
}

impl NodeState {
    /// The certificate that clients must trust; `None` if the node speaks plaintext.
    pub fn ca_file(&self) -> Option<PathBuf> {
        Some(self.tls_folder().join(CA_FILE)).filter(|file| file.exists())
    }

    /// The URL of its client port.
    pub fn endpoint(&self) -> String {
        url(self.client_address, self.ca_file().as_deref())
    }

    /// Its HTTP port.
    pub fn http_port(&self) -> HttpPort {
        HttpPort::new(self.http_address, self.ca_file())
    }

    /// Issues the node's certificate, and returns the arguments of `start` that name its files. There
    /// are none for a cluster without a CA.
    pub(crate) fn tls_arguments(&self) -> io::Result<Vec<PathBuf>> {
        let Some(ca_file) = self.ca_file() else { return Ok(Vec::new()) };
        let folder = self.tls_folder();
        let ca_key = fs::read_to_string(folder.join(CA_KEY_FILE))?;
        let authority = Authority::from_pem(&fs::read_to_string(&ca_file)?, &ca_key);
        let addresses = [self.client_address, self.peer_address, self.http_address];
        let mut hosts = BTreeSet::from(addresses.map(|address| address.ip().to_string()));
        hosts.insert("localhost".to_owned());
        let hosts = hosts.into_iter().collect();
        let request = Request { name: self.name.clone(), hosts, kind: Kind::Node, days: NODE_DAYS };
        let issued = authority.and_then(|ca| ca.issue(&request)).map_err(io::Error::other)?;
        // A node's name ends in a digit, so these are never the CA's files.
        let [cert_file, key_file] =
            ["crt", "key"].map(|it| folder.join(format!("{}.{it}", self.name)));
        write_secret(&key_file, &issued.key_pem)?;
        write_secret(&cert_file, &issued.certificate_pem)?;
        let flags = [
            ("--tls-cert-file", cert_file),
            ("--tls-key-file", key_file),
            ("--tls-ca-file", ca_file),
        ];
        Ok(flags.into_iter().flat_map(|(flag, file)| [flag.into(), file]).collect())
    }

    pub(crate) fn tls_folder(&self) -> PathBuf {
        self.data_dir.with_file_name(TLS_FOLDER)
    }
}

/// The URL of a port: `https` if its cluster has a CA, else `http`.
pub fn url(address: SocketAddr, ca_file: Option<&Path>) -> String {
    format!("{}://{address}", if ca_file.is_some() { "https" } else { "http" })
}

/// Creates a CA in `folder`, unless one is there.
pub(crate) fn create_ca(folder: &Path) -> io::Result<()> {
    if folder.join(CA_FILE).exists() {
        return Ok(());
    }
    fs::create_dir_all(folder)?;
    let authority =
        Authority::new("Anchorhold local cluster CA", CA_DAYS).map_err(io::Error::other)?;
    // The certificate comes last: it says that the CA is complete.
    write_secret(&folder.join(CA_KEY_FILE), &authority.key_pem())?;
    write_secret(&folder.join(CA_FILE), &authority.certificate_pem())
}
