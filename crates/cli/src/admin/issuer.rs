//! `anchorhold account issuer set|list|remove`.

use std::path::PathBuf;

use anchorhold_client::{AdminClient, admin_v1};
use anyhow::Context as _;
use clap::{ArgGroup, Args, Subcommand};
use serde::Serialize;

use super::account;
use super::token::Role;
use crate::context::{Context, output};

#[derive(Subcommand, Debug)]
pub(super) enum IssuerCommand {
    /// Trust an issuer's tokens, or change how they are read
    Set(SetArgs),
    /// List the issuers that an account trusts
    #[command(visible_alias = "ls")]
    List {
        /// Name or number of the account
        account: String,
    },
    /// Stop trusting an issuer
    #[command(visible_alias = "rm")]
    Remove(IssuerId),
}

#[derive(Args, Debug)]
pub(super) struct IssuerId {
    /// Name or number of the account
    account: String,
    /// The `iss` claim of its tokens
    url: String,
    /// The `aud` claim of the tokens that are meant for this account
    #[arg(long)]
    audience: String,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("roles").required(true).multiple(true))]
pub(super) struct SetArgs {
    #[command(flatten)]
    id: IssuerId,
    /// The claim that holds reader, contributor or owner, such as roles or realm_access.roles
    #[arg(long, value_name = "CLAIM", group = "roles")]
    role_claim: Option<String>,
    /// Role of a token that names no role [default: the token is rejected]
    #[arg(long, value_enum, value_name = "ROLE", group = "roles")]
    default_role: Option<Role>,
    /// URL of the issuer's signing keys [default: from its discovery document]
    #[arg(long, value_name = "URL")]
    jwks_url: Option<String>,
    /// The CA of its HTTPS server, as PEM [default: the nodes' system roots]
    #[arg(long, value_name = "FILE")]
    issuer_ca_file: Option<PathBuf>,
}

#[derive(Serialize)]
struct IssuerView {
    url: String,
    audience: String,
    role_claim: Option<String>,
    default_role: Option<Role>,
    jwks_url: Option<String>,
    has_own_ca: bool,
}

#[derive(Serialize)]
struct Trusted {
    #[serde(flatten)]
    issuer: IssuerView,
    signing_keys: u32,
    fetch_error: Option<String>,
}

pub(super) async fn run(
    context: &Context,
    admin: &AdminClient,
    command: IssuerCommand,
) -> anyhow::Result<()> {
    match command {
        IssuerCommand::Set(args) => set(context, admin, args).await,
        IssuerCommand::List { account } => {
            let issuers = account::get(admin, &account).await?.issuers;
            let views: Vec<IssuerView> = issuers.into_iter().map(IssuerView::from).collect();
            output::print(context.output, &views, || table(&views))
        }
        IssuerCommand::Remove(IssuerId { account, url, audience }) => {
            let account = account::number(admin, &account).await?;
            let removed = serde_json::json!({"account": account, "url": url, "audience": audience});
            let told = format!("account {account} does not accept tokens of {url} for {audience}");
            let request =
                admin_v1::DeleteIssuerRequest { account, url, audience, ..Default::default() };
            admin.delete_issuer(request).await?;
            output::tell(&told);
            output::print_data(context.output, &removed)
        }
    }
}

async fn set(context: &Context, admin: &AdminClient, args: SetArgs) -> anyhow::Result<()> {
    let ca_pem = args.issuer_ca_file.map(|path| {
        std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    });
    let issuer = admin_v1::Issuer {
        url: args.id.url,
        audience: args.id.audience,
        jwks_url: args.jwks_url.unwrap_or_default(),
        ca_pem: ca_pem.transpose()?.unwrap_or_default(),
        role_claim: args.role_claim.unwrap_or_default(),
        default_role: args.default_role.map(Role::to_wire).unwrap_or_default(),
    };
    let account = account::number(admin, &args.id.account).await?;
    let request =
        admin_v1::SetIssuerRequest { account, issuer: Some(issuer.clone()), ..Default::default() };
    let reply = admin.set_issuer(request).await?;
    let fetch_error = given(reply.fetch_error);
    let trusted = Trusted { issuer: issuer.into(), signing_keys: reply.signing_keys, fetch_error };
    output::print(context.output, &trusted, || table(std::slice::from_ref(&trusted.issuer)))?;
    output::tell(&match trusted.fetch_error {
        Some(error) => {
            format!("warning: its keys cannot be fetched, and nodes keep trying: {error}")
        }
        None => format!("fetched {}", output::counted(trusted.signing_keys.into(), "signing key")),
    });
    Ok(())
}

fn table(issuers: &[IssuerView]) -> String {
    let rows = issuers.iter().map(|issuer| {
        [
            issuer.url.clone(),
            issuer.audience.clone(),
            issuer.role_claim.clone().unwrap_or_default(),
            issuer.default_role.map(Role::name).unwrap_or_default().to_owned(),
        ]
    });
    output::table(["ISSUER", "AUDIENCE", "ROLE CLAIM", "DEFAULT ROLE"], rows)
}

fn given(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

impl From<admin_v1::Issuer> for IssuerView {
    fn from(issuer: admin_v1::Issuer) -> Self {
        Self {
            url: issuer.url,
            audience: issuer.audience,
            role_claim: given(issuer.role_claim),
            default_role: Role::from_wire(issuer.default_role),
            jwks_url: given(issuer.jwks_url),
            has_own_ca: !issuer.ca_pem.is_empty(),
        }
    }
}
