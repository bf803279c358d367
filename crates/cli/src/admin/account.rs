//! `anchorhold account create|list` and `anchorhold account key create|list|rotate|revoke`.

use anchorhold_client::{AdminClient, ClientError, Reason, admin_v1, v1};
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::output;
use anchorhold_commands::context::{ClientArgs, Context};
use anchorhold_server::report::finding::Code;
use anyhow::Context as _;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde::Serialize;

use super::issuer::{self, IssuerCommand};
use super::quota::{self, Limits, QuotaCommand};
use super::token::Role;

/// `anchorhold account`.
#[derive(Args, Debug)]
pub(crate) struct AccountArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: AccountCommand,
}

#[derive(Subcommand, Debug)]
enum AccountCommand {
    /// Create an account and print its first API key, which is shown only once
    Create {
        /// Unique account name: a-z, 0-9 and '-'
        name: String,
        /// Pre-split the account into this many shards, evenly over Earth
        #[arg(long, default_value_t = 1)]
        shards: u32,
        /// Use this account number, to restore anchors of an account that had it
        #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
        number: u32,
        /// Placement class [default: the cluster's]
        #[arg(long, value_name = "CLASS", default_value = "", hide_default_value = true)]
        class: String,
        /// Home region of the account [default: that of the cluster's first node]
        #[arg(long, conflicts_with = "class", value_parser = NonEmptyStringValueParser::new())]
        region: Option<String>,
    },
    /// List the accounts
    #[command(visible_alias = "ls")]
    List,
    /// Permanently delete an account with its keys, anchors and feature maps
    ///
    /// The name can be reused at once. Waits until the nodes have dropped the account's replicas;
    /// after an interruption, run it again.
    #[command(visible_alias = "rm")]
    Delete(super::account_deletion::DeleteArgs),
    /// Make every alias lead to its anchor again, and list the anchors that lost theirs
    ///
    /// The cluster repairs aliases by itself after a failover or a recovery. Of two anchors with one
    /// alias, the later creation keeps it. The account stays in use.
    RepairAliases {
        /// Name or number of the account
        account: String,
    },
    /// Create, list, rotate and revoke API keys
    Key {
        #[command(subcommand)]
        command: KeyCommand,
    },
    /// Manage the OpenID Connect issuers whose tokens an account accepts
    Issuer {
        #[command(subcommand)]
        command: IssuerCommand,
    },
    /// Limit an account's anchors, bytes and calls
    Quota {
        #[command(subcommand)]
        command: QuotaCommand,
    },
}

#[derive(Subcommand, Debug)]
enum KeyCommand {
    /// Create a key with a name and a role, or a second primary key
    Create {
        /// Name or number of the account
        account: String,
        /// What the key is used for [default: the role's name]
        #[arg(long, requires = "role")]
        name: Option<String>,
        /// What the key may do [default: a primary key, which is an owner]
        #[arg(long, value_enum)]
        role: Option<Role>,
    },
    /// List the keys, without their secrets
    #[command(visible_alias = "ls")]
    List {
        /// Name or number of the account
        account: String,
    },
    /// Create a primary key; if the account already has two, revoke the older one
    Rotate {
        /// Name or number of the account
        account: String,
    },
    /// Revoke a key, and the tokens that it created
    Revoke {
        /// Name or number of the account
        account: String,
        /// The key's id: the part between the first two underscores
        key_id: String,
    },
}

#[derive(Serialize)]
struct AccountView {
    number: u32,
    name: String,
    placement_class: String,
    shards: u32,
    key_ids: Vec<String>,
    create_time: Option<String>,
    /// `None` if the node does not report usage.
    anchors: Option<u64>,
    bytes: Option<u64>,
    shards_missing: u32,
    quota: Limits,
    /// Only when it was just made.
    #[serde(skip_serializing_if = "Option::is_none")]
    api_key: Option<String>,
}

#[derive(Serialize)]
struct KeyView {
    account: u32,
    key_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    api_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revoked_key_id: Option<String>,
}

/// Runs `anchorhold account`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn run(args: AccountArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    let admin = context.admin()?;
    match args.command {
        AccountCommand::Create { name, shards, number, class, region } => {
            let request = admin_v1::CreateAccountRequest {
                name,
                shards,
                number,
                // A region's class has its name.
                placement_class: region.unwrap_or(class),
                ..Default::default()
            };
            let reply = admin.create_account(request).await?;
            let mut view = AccountView::from(reply.account.unwrap_or_default());
            view.api_key = Some(reply.api_key).filter(|key| !key.is_empty());
            output::print(context.output, &view, || view.facts())?;
            match &view.api_key {
                Some(_) => output::tell("keep the key: it is shown this once"),
                None => output::tell(
                    "the answer that showed the key was lost: make another with `anchorhold account key create ACCOUNT`",
                ),
            }
            for finding in super::findings::fetch(&admin, Code::Unreplicated).await {
                output::tell(&format!("warning: {}", finding.message));
            }
            Ok(())
        }
        AccountCommand::List => list(&context, &admin).await,
        AccountCommand::Delete(args) => super::account_deletion::run(&context, &admin, args).await,
        AccountCommand::RepairAliases { account } => {
            super::alias_repair::run(&context, &admin, &account).await
        }
        AccountCommand::Key { command } => key(&context, &admin, command).await,
        AccountCommand::Issuer { command } => issuer::run(&context, &admin, command).await,
        AccountCommand::Quota { command } => quota::run(&context, &admin, command).await,
    }
}

async fn list(context: &Context, admin: &AdminClient) -> anyhow::Result<()> {
    let mut request = admin_v1::ListAccountsRequest { page_size: 1_000, ..Default::default() };
    let mut views: Vec<AccountView> = Vec::new();
    loop {
        let page = admin.list_accounts(request.clone()).await?;
        views.extend(page.accounts.into_iter().map(AccountView::from));
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    output::print(context.output, &views, || {
        let rows = views.iter().map(|account| {
            [
                account.number.to_string(),
                account.name.clone(),
                account.placement_class.clone(),
                account.shards.to_string(),
                account.key_ids.join(", "),
                account.create_time.clone().unwrap_or_default(),
                used(account.anchors, account.quota.anchors, output::thousands),
                used(account.bytes, account.quota.bytes, output::bytes),
            ]
        });
        output::table(
            ["NUMBER", "NAME", "CLASS", "SHARDS", "KEYS", "CREATED", "ANCHORS", "BYTES"],
            rows,
        )
    })?;
    quota::warn_of_missing_shards(views.iter().map(|account| account.shards_missing).sum());
    Ok(())
}

/// A usage, and its limit if there is one.
fn used(used: Option<u64>, limit: Option<u64>, text: fn(u64) -> String) -> String {
    let used = used.map_or_else(|| "-".to_owned(), text);
    limit.map_or_else(|| used.clone(), |limit| format!("{used} of {}", text(limit)))
}

async fn key(context: &Context, admin: &AdminClient, command: KeyCommand) -> anyhow::Result<()> {
    let view = match command {
        KeyCommand::List { account } => return list_keys(context, admin, &account).await,
        KeyCommand::Create { account, name, role: Some(role) } => {
            let account = number(admin, &account).await?;
            let request = admin_v1::CreateNamedApiKeyRequest {
                account,
                name: name.unwrap_or_else(|| role.name().to_owned()),
                role: role.to_wire(),
                ..Default::default()
            };
            let reply = admin.create_named_api_key(request).await?;
            KeyView::made(account, reply.key, reply.api_key, String::new())?
        }
        KeyCommand::Create { account, role: None, .. } => {
            let account = number(admin, &account).await?;
            let request = admin_v1::CreateApiKeyRequest { account, ..Default::default() };
            let reply = admin.create_api_key(request).await?;
            KeyView::made(account, reply.key, reply.api_key, String::new())?
        }
        KeyCommand::Rotate { account } => {
            let account = number(admin, &account).await?;
            let request = admin_v1::RotateApiKeyRequest {
                account,
                allow_unconfirmed: true,
                ..Default::default()
            };
            let reply = admin.rotate_api_key(request).await?;
            KeyView::made(account, reply.key, reply.api_key, reply.revoked_key_id)?
        }
        KeyCommand::Revoke { account, key_id } => {
            let account = number(admin, &account).await?;
            let request = admin_v1::RevokeApiKeyRequest {
                account,
                key_id: key_id.clone(),
                allow_unconfirmed: true,
                ..Default::default()
            };
            check_revoked(admin, admin.revoke_api_key(request).await).await?;
            let revoked_key_id = Some(key_id.clone());
            KeyView { account, key_id, api_key: None, revoked_key_id }
        }
    };
    output::print(context.output, &view, || view.facts())?;
    if let Some(key_id) = &view.revoked_key_id {
        // A second rotation would revoke another key.
        let repeat = format!("`anchorhold account key revoke {} {key_id}`", view.account);
        output::check_confirmed(admin.confirm_access(v1::ConfirmAccessRequest {}).await, &repeat)?;
    }
    Ok(())
}

/// Passes on why a revocation failed. One that finds nothing may repeat an unconfirmed one, so it fails as
/// that did until all nodes have confirmed.
pub(super) async fn check_revoked<T>(
    admin: &AdminClient,
    reply: Result<T, ClientError>,
) -> anyhow::Result<()> {
    let Some(error) = reply.err() else { return Ok(()) };
    if matches!(error.reason(), Some(Reason::ApiKeyNotFound | Reason::IssuerNotFound)) {
        let confirmed = admin.confirm_access(v1::ConfirmAccessRequest {}).await;
        output::check_confirmed(confirmed, "this command").with_context(|| error.to_string())?;
    }
    Err(error.into())
}

async fn list_keys(context: &Context, admin: &AdminClient, account: &str) -> anyhow::Result<()> {
    #[derive(Serialize)]
    struct Listed {
        key_id: String,
        /// `None` for a primary key.
        name: Option<String>,
        role: Option<Role>,
        create_time: Option<String>,
    }
    let listed = |key: admin_v1::ApiKey, name, role| {
        let create_time = key.create_time.map(|time| time.to_string());
        Listed { key_id: key.key_id, name, role, create_time }
    };
    let account = get(admin, account).await?;
    let primary = account.api_keys.into_iter().map(|key| listed(key, None, Some(Role::Owner)));
    let named = account.named_api_keys.into_iter().map(|named| {
        listed(named.key.unwrap_or_default(), Some(named.name), Role::from_wire(named.role))
    });
    let keys: Vec<Listed> = primary.chain(named).collect();
    output::print(context.output, &keys, || {
        let rows = keys.iter().map(|key| {
            [
                key.key_id.clone(),
                key.name.clone().unwrap_or_else(|| "(primary)".to_owned()),
                key.role.map(Role::name).unwrap_or_default().to_owned(),
                key.create_time.clone().unwrap_or_default(),
            ]
        });
        output::table(["KEY ID", "NAME", "ROLE", "CREATED"], rows)
    })
}

/// Reads an account that is given by name or by number.
pub(super) async fn get(admin: &AdminClient, account: &str) -> anyhow::Result<admin_v1::Account> {
    let which = admin_v1::get_account_request::Account::Number(number(admin, account).await?);
    let reply = admin.get_account(admin_v1::GetAccountRequest { account: Some(which) }).await?;
    Ok(reply.account.unwrap_or_default())
}

/// The number of an account that is given by name or by number. Digits may be a name, and are
/// looked up as one first. No name has a sign: `+7` is always a number.
pub(super) async fn number(admin: &AdminClient, account: &str) -> anyhow::Result<u32> {
    use admin_v1::get_account_request::Account as Which;
    let find = |which| admin.get_account(admin_v1::GetAccountRequest { account: Some(which) });
    let is_none = |error: &ClientError| error.reason() == Some(Reason::AccountNotFound);
    let number = account.parse::<u32>().ok();
    let named = match (find(Which::Name(account.to_owned())).await, number) {
        (Ok(reply), _) => reply.account.unwrap_or_default().number,
        // Whether there is such an account, the request for its keys tells.
        (Err(error), Some(number)) if is_none(&error) => return Ok(number),
        (Err(error), _) => {
            return Err(error).with_context(|| format!("cannot use account {account}"));
        }
    };
    let Some(number) = number.filter(|number| *number != named) else { return Ok(named) };
    match find(Which::Number(number)).await {
        Err(error) if is_none(&error) => Ok(named),
        Err(error) => Err(error.into()),
        Ok(_) => {
            let problem =
                format!("{account} is the name of account {named} and another one's number");
            let next = format!("say +{named} or +{number}: with a sign it is always a number");
            Err(Failure::new(Exit::Usage, problem, next).into())
        }
    }
}

impl From<admin_v1::Account> for AccountView {
    fn from(account: admin_v1::Account) -> Self {
        let named = account.named_api_keys.into_iter().filter_map(|named| named.key);
        Self {
            number: account.number,
            name: account.name,
            placement_class: account.placement_class,
            shards: account.shards,
            key_ids: account.api_keys.into_iter().chain(named).map(|key| key.key_id).collect(),
            create_time: account.create_time.map(|time| time.to_string()),
            anchors: account.usage.map(|usage| usage.anchors),
            bytes: account.usage.map(|usage| usage.bytes),
            shards_missing: account.usage.map_or(0, |usage| usage.shards_missing),
            quota: account.quota.into(),
            api_key: None,
        }
    }
}

impl AccountView {
    fn facts(&self) -> String {
        output::facts(&[
            ("number", self.number.to_string()),
            ("name", self.name.clone()),
            ("class", self.placement_class.clone()),
            ("shards", self.shards.to_string()),
            ("API key", self.api_key.clone().unwrap_or_else(|| "(made before)".to_owned())),
        ])
    }
}

impl KeyView {
    /// A key that was just made.
    ///
    /// # Errors
    /// If the answer that showed it went to an earlier try and got lost: nobody can use it.
    fn made(
        account: u32,
        key: Option<admin_v1::ApiKey>,
        api_key: String,
        revoked_key_id: String,
    ) -> Result<Self, Failure> {
        let key_id = key.unwrap_or_default().key_id;
        let revoked_key_id = Some(revoked_key_id).filter(|key_id| !key_id.is_empty());
        if !api_key.is_empty() {
            return Ok(Self { account, key_id, api_key: Some(api_key), revoked_key_id });
        }
        let mut problem = "a key was made, and the answer that showed it got lost".to_owned();
        problem.extend(revoked_key_id.map(|old| format!("; key {old} was revoked for it")));
        // The next rotation would leave it, and revoke the key that is in use.
        let next = if key_id.is_empty() {
            "run this again".to_owned() // Somebody has revoked it since.
        } else {
            format!("`anchorhold account key revoke {account} {key_id}`, then run this again")
        };
        Err(Failure::new(Exit::Conflict, problem, next))
    }

    fn facts(&self) -> String {
        let mut facts = vec![("account", self.account.to_string())];
        if let Some(api_key) = &self.api_key {
            facts.push(("key id", self.key_id.clone()));
            facts.push(("API key", api_key.clone()));
        }
        facts.extend(self.revoked_key_id.clone().map(|key_id| ("revoked", key_id)));
        output::facts(&facts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_nobody_was_shown_is_an_error_that_says_which_one_to_revoke() {
        let made = |key_id: &str, api_key: &str, revoked: &str| {
            let key = admin_v1::ApiKey { key_id: key_id.to_owned(), create_time: None };
            KeyView::made(7, Some(key), api_key.to_owned(), revoked.to_owned())
        };
        assert!(made("k2", "ahk_k2_x", "k1").is_ok());
        let failure = made("k2", "", "k1").err().unwrap().to_string();
        assert!(failure.contains("key k1 was revoked"), "{failure}");
        assert!(failure.contains("anchorhold account key revoke 7 k2"), "{failure}");
    }
}
