//! Sets up the client of S3, Google Cloud Storage or Azure Blob Storage from environment variables.
//!
//! Invariant: no instance metadata service is asked unless [`Access::instance_credentials`] is set.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, ObjectStore, RetryConfig};

use super::{Access, invalid, retry};
use crate::BackupError;

/// How long one request may take, unless `AWS_TIMEOUT` or its like says otherwise.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a response may be silent, unless `AWS_READ_TIMEOUT` or its like says otherwise. The upload of
/// a request counts as silence.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a connection may take, unless `AWS_CONNECT_TIMEOUT` or its like says otherwise. That includes
/// the name lookup, which waits 5 s for each silent name server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Variables that together name a source of credentials.
const S3_CREDENTIALS: [&[&str]; 4] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];
const GOOGLE_CREDENTIALS: [&[&str]; 2] =
    [&["GOOGLE_APPLICATION_CREDENTIALS"], &["GOOGLE_SERVICE_ACCOUNT_KEY"]];
const AZURE_CREDENTIALS: [&[&str]; 4] = [
    &["AZURE_STORAGE_ACCOUNT_KEY"],
    &["AZURE_STORAGE_SAS_TOKEN"],
    &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET"],
    &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE"],
];

type Variables<'a> = BTreeMap<&'a str, &'a str>;
type Opened = Result<Box<dyn ObjectStore>, BackupError>;

/// Opens `BUCKET/PREFIX` with one of the functions below.
pub(super) fn open(address: &str, access: &Access, client: fn(&str, &Access) -> Opened) -> Opened {
    let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    if bucket.is_empty() || !bucket.chars().all(is_plain) {
        return Err(invalid(format!("{bucket:?} is not the name of a bucket")));
    }
    let prefix = Path::parse(prefix).map_err(|error| invalid(error.to_string()))?;
    #[expect(
        deprecated,
        reason = "ring lacks post-quantum key exchange, but builds with a C compiler alone"
    )]
    let provider = rustls::crypto::ring::default_provider();
    // Fails only if one is installed already.
    drop(provider.install_default());
    Ok(Box::new(PrefixStore::new(client(bucket, access)?, prefix)))
}

pub(super) fn s3(bucket: &str, access: &Access) -> Opened {
    let mut variables = variables(access, "AWS_");
    check_variables(&variables, access.instance_credentials)?;
    let bundle = variables.get("AWS_CA_BUNDLE").map(|path| certificates(path)).transpose()?;
    let options =
        bundle.into_iter().flatten().fold(client_options(), ClientOptions::with_root_certificate);
    let mut builder = AmazonS3Builder::new()
        .with_client_options(options)
        .with_retry(no_retries())
        // Some servers lack `POST ?delete`, Google's for one.
        .with_disable_bulk_delete(true);
    if variables.get("AWS_CHECKSUM_ALGORITHM") == Some(&"none") {
        variables.remove("AWS_CHECKSUM_ALGORITHM");
    } else {
        // A bucket with Object Lock refuses an upload without one.
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let builder = configure(builder, &variables, |it, key, value| it.with_config(key, value));
    built("S3", builder.with_bucket_name(bucket).build())
}

pub(super) fn google(bucket: &str, access: &Access) -> Opened {
    let variables = variables(access, "GOOGLE_");
    if !access.instance_credentials && !has_any(&variables, &GOOGLE_CREDENTIALS) {
        return Err(invalid(
            "no Google credentials: set GOOGLE_APPLICATION_CREDENTIALS to a key file, or pass \
             --instance-credentials to use the service account of this machine or pod",
        ));
    }
    check_endpoints(&variables, &["GOOGLE_BASE_URL"], "GOOGLE_ALLOW_HTTP")?;
    let builder = GoogleCloudStorageBuilder::new()
        .with_client_options(client_options())
        .with_retry(no_retries());
    let builder = configure(builder, &variables, |it, key, value| it.with_config(key, value));
    match builder.with_bucket_name(bucket).build() {
        Err(error) if error.to_string().contains("unknown variant") => Err(invalid(
            "the file of Google credentials must have the type service_account or authorized_user; \
             workload identity federation (external_account) and impersonation are not supported",
        )),
        store => built("Google Cloud Storage", store),
    }
}

pub(super) fn azure(container: &str, access: &Access) -> Opened {
    let mut variables = variables(access, "AZURE_");
    if !access.instance_credentials {
        if !has_any(&variables, &AZURE_CREDENTIALS) {
            return Err(invalid(
                "no Azure credentials: set AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN, or \
                 pass --instance-credentials to use the managed identity of this machine",
            ));
        }
        // It could choose the managed identity over the credentials that are set.
        variables.remove("AZURE_CREDENTIAL_TYPE");
    }
    if !variables.contains_key("AZURE_STORAGE_ACCOUNT_NAME") {
        return Err(invalid("no Azure storage account: set AZURE_STORAGE_ACCOUNT_NAME"));
    }
    check_words(&variables, &["AZURE_STORAGE_ACCOUNT_NAME"])?;
    check_endpoints(&variables, &["AZURE_STORAGE_ENDPOINT"], "AZURE_ALLOW_HTTP")?;
    let builder =
        MicrosoftAzureBuilder::new().with_client_options(client_options()).with_retry(no_retries());
    let builder = configure(builder, &variables, |it, key, value| it.with_config(key, value));
    built("Azure Blob Storage", builder.with_container_name(container).build())
}

fn variables<'a>(access: &'a Access, prefix: &str) -> Variables<'a> {
    let variables = access.variables.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    variables.filter(|(name, value)| name.starts_with(prefix) && !value.is_empty()).collect()
}

fn has_any(variables: &Variables<'_>, sources: &[&[&str]]) -> bool {
    sources.iter().any(|names| names.iter().all(|name| variables.contains_key(name)))
}

/// Passes on the variables that the builder knows.
fn configure<Builder, Key: FromStr>(
    builder: Builder,
    variables: &Variables<'_>,
    set: fn(Builder, Key, &str) -> Builder,
) -> Builder {
    variables.iter().fold(builder, |builder, (name, value)| {
        match name.to_ascii_lowercase().parse() {
            Ok(key) => set(builder, key, value),
            Err(_) => builder,
        }
    })
}

fn built(service: &str, store: object_store::Result<impl ObjectStore>) -> Opened {
    Ok(Box::new(store.map_err(|error| setup_error(service, &error))?))
}

fn setup_error(service: &str, error: &object_store::Error) -> BackupError {
    let mut text = retry::text_of(error);
    if text.contains("No CA certificates") {
        text.push_str("; install the package ca-certificates, or name a PEM file in SSL_CERT_FILE");
    }
    invalid(format!("cannot set up {service}: {text}"))
}

fn client_options() -> ClientOptions {
    ClientOptions::new()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_timeout(REQUEST_TIMEOUT)
        .with_read_timeout(READ_TIMEOUT)
}

/// The module `retry` repeats requests.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

fn certificates(path: &str) -> Result<Vec<Certificate>, BackupError> {
    let refused = |why: String| invalid(format!("cannot use AWS_CA_BUNDLE, {path}: {why}"));
    let pem = anchorhold_os::read_text_file(path.as_ref());
    let pem = pem.map_err(|error| refused(error.to_string()))?;
    let found = Certificate::from_pem_bundle(pem.as_bytes());
    let found = found.map_err(|error| refused(error.to_string()))?;
    if found.is_empty() {
        Err(refused("it holds no PEM certificate".to_owned()))
    } else {
        Ok(found)
    }
}

/// Refuses what would otherwise end in a request to an unexpected host, or in an obscure error.
fn check_variables(
    variables: &Variables<'_>,
    instance_credentials: bool,
) -> Result<(), BackupError> {
    if !instance_credentials && !has_any(variables, &S3_CREDENTIALS) {
        return Err(invalid(
            "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass \
             --instance-credentials to use the role of this EC2 instance",
        ));
    }
    check_words(
        variables,
        &["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"],
    )?;
    let endpoints = ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"];
    check_endpoints(variables, &endpoints, "AWS_ALLOW_HTTP")
}

/// Checks variables that become parts of a header or a host name.
fn check_words(variables: &Variables<'_>, names: &[&str]) -> Result<(), BackupError> {
    for name in names {
        if variables.get(name).is_some_and(|it| !it.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(invalid(format!("{name} holds a blank or a character that is not ASCII")));
        }
    }
    Ok(())
}

fn check_endpoints(
    variables: &Variables<'_>,
    names: &[&str],
    allow_http: &str,
) -> Result<(), BackupError> {
    for name in names {
        let Some(endpoint) = variables.get(name) else { continue };
        let url = reqwest::Url::parse(endpoint).ok().filter(|_| !endpoint.contains(' '));
        match url.as_ref().map(reqwest::Url::scheme) {
            Some("https") => {}
            Some("http") if variables.contains_key(allow_http) => {}
            Some("http") => {
                return Err(invalid(format!(
                    "{name} is not encrypted: set {allow_http}=true to use it all the same"
                )));
            }
            Some(_) | None => {
                return Err(invalid(format!("{name} must be like https://HOST:PORT")));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As the HTTP client's error, it leaves its cause out of its text.
    #[derive(Debug, thiserror::Error)]
    #[error("builder error")]
    struct BuilderError(#[source] std::io::Error);

    #[test]
    fn a_connection_may_wait_for_silent_name_servers() {
        let timeout =
            client_options().get_config_value(&object_store::ClientConfigKey::ConnectTimeout);
        assert_eq!(timeout.as_deref(), Some("30s"));
    }

    #[test]
    fn a_machine_without_ca_certificates_is_told_so() {
        let cause = std::io::Error::other("No CA certificates were loaded from the system");
        let source = Box::new(BuilderError(cause));
        let error = object_store::Error::Generic { store: "HTTP client", source };
        let text = setup_error("S3", &error).to_string();
        assert!(text.contains("from the system; install the package ca-certificates"), "{text}");
    }
}
