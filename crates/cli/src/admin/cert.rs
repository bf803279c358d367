//! `anchorhold cert init|issue|show`: a CA and the nodes' certificates, as files in one directory.
//!
//! No cluster is contacted. Not here: what a certificate holds (`anchorhold_tls::generate`).

mod files;

use std::path::{Path, PathBuf};

use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output::{self, Format, error_text, tell, tell_lines};
use anchorhold_commands::context::quoted;
use anchorhold_tls::Certificate;
use anchorhold_tls::generate::{Authority, DAYS_MAX, GenerateError, Kind, Request};
use clap::{Args, Subcommand, value_parser};
use serde::Serialize;

use self::files::Pair;

/// `anchorhold cert`.
#[derive(Args, Debug)]
pub(crate) struct CertArgs {
    #[command(subcommand)]
    command: CertCommand,
    /// Output format
    #[arg(short, long, global = true, value_enum, value_name = "FORM", default_value_t)]
    output: Format,
}

#[derive(Subcommand, Debug)]
enum CertCommand {
    /// Create a CA for one cluster: ca.crt and ca.key
    Init(InitArgs),
    /// Create or renew a node's certificate and key: NAME.crt and NAME.key
    Issue(IssueArgs),
    /// Show the subjects, hosts and expiry times of certificates
    Show {
        /// PEM files of certificates
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

#[derive(Args, Debug)]
struct InitArgs {
    /// Where to keep the CA; created if it is missing
    #[arg(long, default_value = DIRECTORY_DEFAULT)]
    dir: PathBuf,
    /// The CA's common name [default: Anchorhold CA and a random suffix]
    #[arg(long)]
    name: Option<String>,
    /// How long the CA is valid
    #[arg(long, default_value_t = 3650, value_parser = value_parser!(u32).range(1..=i64::from(DAYS_MAX)))]
    days: u32,
    /// Replace an existing CA, whose key is then lost
    #[arg(long)]
    force: bool,
}

#[derive(Args, Debug)]
struct IssueArgs {
    /// The name of the files and of the certificate's subject, such as node-a
    #[arg(value_parser = file_stem)]
    name: String,
    /// DNS name or IP address at which clients and nodes reach the node; may be given several times
    /// [default: those of the certificate that --force replaces]
    #[arg(long, value_delimiter = ',')]
    host: Vec<String>,
    /// Where the CA is, and where the files go
    #[arg(long, default_value = DIRECTORY_DEFAULT)]
    dir: PathBuf,
    /// How long the certificate is valid; it expires no later than the CA
    #[arg(long, default_value_t = 365, value_parser = value_parser!(u32).range(1..=i64::from(DAYS_MAX)))]
    days: u32,
    /// Replace an existing certificate and key
    #[arg(long)]
    force: bool,
}

/// One certificate of a file.
#[derive(Serialize)]
struct CertificateView {
    file: PathBuf,
    subject: String,
    /// `ca`, `node`, or `other` for one that opens no peer port.
    kind: &'static str,
    hosts: Vec<String>,
    not_before: String,
    not_after: String,
    /// `valid`, `expires soon`, `expired` or `not yet valid`.
    state: &'static str,
}

/// What `init` or `issue` has written.
#[derive(Serialize)]
struct WrittenView {
    #[serde(flatten)]
    certificate: CertificateView,
    key_file: PathBuf,
}

const DIRECTORY_DEFAULT: &str = "certs";
/// The name of the CA's files.
const CA: &str = "ca";

/// Runs `anchorhold cert`.
///
/// # Errors
/// If files are missing, in the way or not what they should be.
pub(crate) fn run(args: CertArgs) -> anyhow::Result<()> {
    match args.command {
        CertCommand::Init(init_args) => init(init_args, args.output),
        CertCommand::Issue(issue_args) => issue(issue_args, args.output),
        CertCommand::Show { files } => show(&files, args.output),
    }
}

fn init(args: InitArgs, format: Format) -> anyhow::Result<()> {
    let ca = Pair::new(&args.dir, CA);
    ca.check_writable(args.force, "keep this CA, or choose another --dir; --force replaces it")?;
    // The suffix tells the old and the new CA apart while both are trusted.
    let name = args.name.unwrap_or_else(|| format!("Anchorhold CA {:08x}", rand::random::<u32>()));
    let authority = Authority::new(&name, args.days).map_err(|error| failure(error, &args.dir))?;
    ca.write(&authority.certificate_pem(), &authority.key_pem(), args.force)?;
    print_written(&ca, format)?;
    tell(&format!("keep {} off the nodes: whoever has it can join the cluster", word(&ca.key)));
    tell(&format!(
        "next, for each node: anchorhold cert issue NAME --host HOST{}",
        directory_flag(&args.dir)
    ));
    Ok(())
}

fn issue(args: IssueArgs, format: Format) -> anyhow::Result<()> {
    let (ca, node) = (Pair::new(&args.dir, CA), Pair::new(&args.dir, &args.name));
    if !ca.exists() {
        let problem = format!("there is no CA in {}", args.dir.display());
        let next = format!("anchorhold cert init{}", directory_flag(&args.dir));
        return Err(Failure::new(Exit::NotFound, problem, next).into());
    }
    let (certificate, key) = ca.read()?;
    let authority = Authority::from_pem(&certificate, &key).map_err(|it| failure(it, &args.dir))?;
    node.check_writable(args.force, "pass --force to renew it, or choose another name")?;
    let is_renewal = node.certificate.exists();
    let mut hosts = args.host;
    if hosts.is_empty() && is_renewal {
        hosts.extend(read(&node.certificate)?.into_iter().take(1).flat_map(|old| old.hosts));
    }
    let request = Request { name: args.name, hosts, kind: Kind::Node, days: args.days };
    let issued = authority.issue(&request).map_err(|error| failure(error, &args.dir))?;
    node.write(&issued.certificate_pem, &issued.key_pem, args.force)?;
    print_written(&node, format)?;
    let [certificate, key, ca] = [&node.certificate, &node.key, &ca.certificate].map(|it| word(it));
    if is_renewal {
        tell("next: copy both files over the node's; it takes them up without a restart");
    } else {
        tell_lines(&format!(
            "next, on the node and with its other flags:\n  \
             anchorhold start --tls-cert-file {certificate} --tls-key-file {key} --tls-ca-file {ca}\n\
             then:\n  anchorhold cluster status --endpoint https://HOST:6480 --ca-file {ca}"
        ));
    }
    Ok(())
}

fn show(files: &[PathBuf], format: Format) -> anyhow::Result<()> {
    let mut views = Vec::new();
    for file in files {
        views.extend(read(file)?);
    }
    output::print(format, &views, || {
        let rows = views.iter().map(|view| {
            let hosts = if view.hosts.is_empty() { "-".to_owned() } else { view.hosts.join(",") };
            let (file, subject) = (view.file.display().to_string(), view.subject.clone());
            [file, view.kind.into(), subject, hosts, view.not_after.clone(), view.state.into()]
        });
        output::table(["FILE", "KIND", "SUBJECT", "HOSTS", "EXPIRES", "STATE"], rows)
    })
}

/// Prints what is on the disk now.
fn print_written(pair: &Pair, format: Format) -> anyhow::Result<()> {
    for certificate in read(&pair.certificate)? {
        let mut facts = vec![
            ("certificate", pair.certificate.display().to_string()),
            ("key", pair.key.display().to_string()),
            ("subject", certificate.subject.clone()),
            ("hosts", certificate.hosts.join(", ")),
            ("expires", certificate.not_after.clone()),
        ];
        facts.retain(|(_, value)| !value.is_empty());
        let view = WrittenView { certificate, key_file: pair.key.clone() };
        output::print(format, &view, || output::facts(&facts))?;
    }
    Ok(())
}

fn read(file: &Path) -> Result<Vec<CertificateView>, Failure> {
    #[expect(clippy::disallowed_methods, reason = "certificates expire by the real clock")]
    let now = std::time::SystemTime::now();
    let certificates = Certificate::read_all(file).map_err(|error| {
        let exit = if file.exists() { Exit::Usage } else { Exit::NotFound };
        Failure::new(exit, error_text(&error.into()), "")
    })?;
    let view = |it: Certificate| CertificateView {
        file: file.to_owned(),
        kind: match (it.is_ca, it.is_node) {
            (true, _) => "ca",
            (false, true) => "node",
            (false, false) => "other",
        },
        not_before: prost_types::Timestamp::from(it.not_before).to_string(),
        not_after: prost_types::Timestamp::from(it.not_after).to_string(),
        state: match (now < it.not_before, it.not_after < now) {
            (_, true) => "expired",
            (true, false) => "not yet valid",
            (false, false) if it.expires_soon(now) => "expires soon",
            (false, false) => "valid",
        },
        subject: it.subject,
        hosts: it.hosts,
    };
    Ok(certificates.into_iter().map(view).collect())
}

fn failure(error: GenerateError, directory: &Path) -> Failure {
    let in_ca =
        |next: &str| Failure::new(Exit::Usage, format!("{}: {error}", directory.display()), next);
    match error {
        GenerateError::Name | GenerateError::Days => {
            Failure::new(Exit::Usage, error.to_string(), "")
        }
        GenerateError::Host(_) | GenerateError::NoHost => Failure::new(
            Exit::Usage,
            error.to_string(),
            "give --host the names and addresses that others dial, without ports: \
             --host node-a.example.com,10.0.0.1",
        ),
        GenerateError::Key => in_ca("`openssl pkcs8 -topk8 -nocrypt` converts other forms"),
        GenerateError::Certificate | GenerateError::KeyMismatch | GenerateError::NotCa => {
            in_ca("ca.crt and ca.key must be a CA's pair, as `anchorhold cert init` writes it")
        }
        GenerateError::Expired => in_ca("create another: anchorhold cert init --dir DIR"),
        GenerateError::Sign(_) => Failure::new(Exit::Failed, error_text(&error.into()), ""),
    }
}

/// A name that is safe as that of a file in the CA's directory.
fn file_stem(name: &str) -> Result<String, &'static str> {
    let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    if !is_plain || !name.starts_with(|it: char| it.is_ascii_alphanumeric()) {
        return Err("use letters, digits, '.', '_' and '-', and begin with a letter or digit");
    }
    if name.eq_ignore_ascii_case(CA) {
        return Err("that is the name of the CA's files");
    }
    Ok(name.to_owned())
}

fn directory_flag(directory: &Path) -> String {
    if directory == Path::new(DIRECTORY_DEFAULT) {
        return String::new();
    }
    format!(" --dir {}", word(directory))
}

/// A path as a shell takes it.
fn word(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}
