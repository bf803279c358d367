//! `anchorhold account issuer set|list|remove`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anchorhold_client::{AdminClient, admin_v1, v1};
use anchorhold_commands::context::{Context, output};
use anchorhold_server::report::finding::Code;
use anyhow::Context as _;
use clap::{ArgGroup, Args, Subcommand, ValueEnum as _};
use serde::Serialize;

use super::account;
use super::token::Role;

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
    /// The `aud` claim of the tokens that are meant for this account, or the `client_id` of tokens without one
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
    /// Give ROLE to tokens whose role claim holds VALUE; may be given several times. No other value gives
    /// a role then, not even reader, contributor or owner
    #[arg(long, value_name = "VALUE=ROLE", requires = "role_claim", value_parser = role_mapping)]
    role_map: Vec<admin_v1::RoleMapping>,
    /// The claim that holds a token's groups: a text, a list of texts or whole numbers, or an object's keys
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    /// Role of a token that names no role [default: the token is rejected]
    #[arg(long, value_enum, value_name = "ROLE", group = "roles")]
    default_role: Option<Role>,
    /// Its tokens' anchors get their subject as creator, and a contributor or owner may update and delete
    /// those and no others
    #[arg(long)]
    own: bool,
    /// Its tokens reach only the anchors whose ids they know, which is the default for a new issuer. Without
    /// this, --search and --maps, a trusted issuer keeps what its tokens reach
    #[arg(long, conflicts_with = "search")]
    known_ids: bool,
    /// Let its tokens search, list, watch and use aliases. They then find every anchor that has no audience
    #[arg(long)]
    search: bool,
    /// Let its tokens download feature maps, to resolve on the device. A map can reveal a room
    #[arg(long)]
    maps: bool,
    /// Allow this command to lift a trusted issuer's limit to own anchors or to known ids, also for tokens in use
    #[arg(long)]
    widen: bool,
    /// Put this before each `sub`, such as partner:, to keep its users apart from another issuer's. Required
    /// for a second URL; an empty prefix shares the users [default: a trusted URL keeps its prefix]
    #[arg(long, value_name = "PREFIX")]
    subject_prefix: Option<String>,
    /// Accept tokens that are bound to a key (the claim `cnf`). No proof is checked, so a copied token works
    #[arg(long)]
    allow_bound_tokens: bool,
    /// Reject tokens that are bound to a key. Without either flag a trusted issuer keeps its rule, and a new
    /// one rejects them
    #[arg(long, conflicts_with = "allow_bound_tokens")]
    reject_bound_tokens: bool,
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
    role_map: BTreeMap<String, Role>,
    groups_claim: Option<String>,
    default_role: Option<Role>,
    jwks_url: Option<String>,
    has_own_ca: bool,
    own: bool,
    known_ids: bool,
    maps: bool,
    reject_bound_tokens: bool,
    subject_prefix: String,
    /// In a listing: a line for each node that cannot fetch its keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    fetch_errors: Vec<String>,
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
            let account = account::get(admin, &account).await?;
            let plain = account.issuers.into_iter().map(|issuer| IssuerView::new(issuer, false));
            let own = account.own_issuers.into_iter().map(|issuer| IssuerView::new(issuer, true));
            let for_known_ids = account.known_ids_issuers.into_iter().map(|it| IssuerView {
                known_ids: true,
                maps: it.maps,
                ..IssuerView::new(it.issuer.unwrap_or_default(), it.own)
            });
            let mut views: Vec<IssuerView> = plain.chain(own).chain(for_known_ids).collect();
            let further = account.further_issuers.unwrap_or_default().issuers;
            views.extend(further.into_iter().map(IssuerView::from));
            for failure in super::findings::fetch(admin, Code::IssuerUnavailable).await {
                let subject = failure.subject.unwrap_or_default();
                let issuer = (&subject.issuer_url, &subject.issuer_audience);
                for view in views.iter_mut().filter(|it| (&it.url, &it.audience) == issuer) {
                    view.fetch_errors.push(failure.message.clone());
                }
            }
            output::print(context.output, &views, || table(&views))?;
            for error in views.iter().flat_map(|view| &view.fetch_errors) {
                output::tell(&format!("warning: {error}"));
            }
            Ok(())
        }
        IssuerCommand::Remove(IssuerId { account, url, audience }) => {
            let account = account::number(admin, &account).await?;
            let removed = serde_json::json!({"account": account, "url": url, "audience": audience});
            let told = format!("account {account} does not accept tokens of {url} for {audience}");
            let request = admin_v1::DeleteIssuerRequest {
                account,
                url,
                audience,
                allow_unconfirmed: true,
                ..Default::default()
            };
            account::check_revoked(admin, admin.delete_issuer(request).await).await?;
            output::tell(&told);
            output::print_data(context.output, &removed)?;
            let confirmed = admin.confirm_access(v1::ConfirmAccessRequest {}).await;
            Ok(output::check_confirmed(confirmed, "this command")?)
        }
    }
}

/// A value may have `=` in it, as the name of an LDAP group has.
fn role_mapping(text: &str) -> Result<admin_v1::RoleMapping, &'static str> {
    let parts = text.rsplit_once('=').filter(|(value, _)| !value.is_empty());
    let (value, role) = parts.ok_or("write VALUE=ROLE, such as editors=contributor")?;
    let role = Role::from_str(role, true)
        .map_err(|_| "the role after the last = must be reader, contributor or owner")?;
    Ok(admin_v1::RoleMapping { value: value.to_owned(), role: role.to_wire() })
}

async fn set(context: &Context, admin: &AdminClient, args: SetArgs) -> anyhow::Result<()> {
    let ca_pem = args.issuer_ca_file.map(|path| {
        let text = anchorhold_os::read_text_file(&path);
        text.with_context(|| format!("cannot read {}", path.display()))
    });
    let issuer = admin_v1::Issuer {
        url: args.id.url,
        audience: args.id.audience,
        jwks_url: args.jwks_url.unwrap_or_default(),
        ca_pem: ca_pem.transpose()?.unwrap_or_default(),
        role_claim: args.role_claim.unwrap_or_default(),
        default_role: args.default_role.map(Role::to_wire).unwrap_or_default(),
        role_map: args.role_map,
        groups_claim: args.groups_claim.unwrap_or_default(),
        reject_bound_tokens: (args.reject_bound_tokens || args.allow_bound_tokens)
            .then_some(args.reject_bound_tokens),
    };
    let account = account::number(admin, &args.id.account).await?;
    let mut request =
        admin_v1::SetIssuerRequest { account, widen: args.widen, ..Default::default() };
    let (own, maps, known_ids) =
        (args.own, args.maps, !args.search && (args.known_ids || args.maps));
    let asked =
        IssuerView { known_ids, maps: maps || !known_ids, ..IssuerView::new(issuer.clone(), own) };
    let issuer = Some(issuer);
    // Release 0.8.0 knows the other fields, and refuses a request with only `trusted_issuer`.
    if args.search || args.subject_prefix.is_some() {
        let has_reach = args.search || known_ids;
        request.trusted_issuer = Some(admin_v1::TrustedIssuer {
            issuer,
            own,
            search: has_reach.then_some(args.search),
            maps: has_reach.then_some(maps),
            subject_prefix: args.subject_prefix,
        });
    } else if known_ids {
        request.known_ids_issuer = Some(admin_v1::KnownIdsIssuer { issuer, own, maps });
    } else if own {
        request.own_issuer = issuer;
    } else {
        request.issuer = issuer;
    }
    let reply = admin.set_issuer(request).await?;
    let fetch_error = given(reply.fetch_error);
    let asked = IssuerView { reject_bound_tokens: reply.reject_bound_tokens, ..asked };
    let trusted = Trusted {
        issuer: reply.trusted_issuer.map_or(asked, IssuerView::from),
        signing_keys: reply.signing_keys,
        fetch_error,
    };
    output::print(context.output, &trusted, || table(std::slice::from_ref(&trusted.issuer)))?;
    output::tell(&match trusted.fetch_error {
        Some(error) => {
            format!("warning: its keys cannot be fetched, and nodes keep trying: {error}")
        }
        None if trusted.signing_keys == 0 => "warning: fetched 0 signing keys: the issuer publishes no RSA, P-256, P-384 or Ed25519 key for signatures".to_owned(),
        None => format!("fetched {}", output::counted(trusted.signing_keys.into(), "signing key")),
    });
    Ok(())
}

fn table(issuers: &[IssuerView]) -> String {
    let rows = issuers.iter().map(|issuer| {
        let role_map =
            issuer.role_map.iter().map(|(value, role)| format!("{value}={}", role.name()));
        [
            issuer.url.clone(),
            issuer.audience.clone(),
            issuer.role_claim.clone().unwrap_or_default(),
            issuer.default_role.map(Role::name).unwrap_or_default().to_owned(),
            if issuer.own { "own anchors" } else { "any anchor" }.to_owned(),
            role_map.collect::<Vec<_>>().join(", "),
            issuer.groups_claim.clone().unwrap_or_default(),
            match (issuer.known_ids, issuer.maps) {
                (true, true) => "known ids and their maps",
                (true, false) => "known ids",
                (false, true) => "any anchor and its map",
                (false, false) => "any anchor",
            }
            .to_owned(),
            if issuer.reject_bound_tokens { "rejected" } else { "accepted without proof" }
                .to_owned(),
            issuer.subject_prefix.clone(),
        ]
    });
    let header = [
        "ISSUER",
        "AUDIENCE",
        "ROLE CLAIM",
        "DEFAULT ROLE",
        "CHANGES",
        "ROLE MAP",
        "GROUPS CLAIM",
        "READS",
        "BOUND TOKENS",
        "SUBJECT PREFIX",
    ];
    output::table(header, rows)
}

fn given(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

impl From<admin_v1::TrustedIssuer> for IssuerView {
    fn from(trusted: admin_v1::TrustedIssuer) -> Self {
        Self {
            known_ids: !trusted.search(),
            maps: trusted.maps(),
            subject_prefix: trusted.subject_prefix.unwrap_or_default(),
            ..Self::new(trusted.issuer.unwrap_or_default(), trusted.own)
        }
    }
}

impl IssuerView {
    fn new(issuer: admin_v1::Issuer, own: bool) -> Self {
        let mapping = |it: admin_v1::RoleMapping| Some((it.value, Role::from_wire(it.role)?));
        Self {
            url: issuer.url,
            audience: issuer.audience,
            role_claim: given(issuer.role_claim),
            role_map: issuer.role_map.into_iter().filter_map(mapping).collect(),
            groups_claim: given(issuer.groups_claim),
            default_role: Role::from_wire(issuer.default_role),
            jwks_url: given(issuer.jwks_url),
            has_own_ca: !issuer.ca_pem.is_empty(),
            own,
            known_ids: false,
            maps: true,
            reject_bound_tokens: issuer.reject_bound_tokens.unwrap_or(false),
            subject_prefix: String::new(),
            fetch_errors: Vec::new(),
        }
    }
}
