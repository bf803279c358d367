//! `anchorhold token create|show`.

use std::time::Duration;

use anchorhold_client::{AdminClient, admin_v1, v1};
use anchorhold_commands::context::{ClientArgs, Context, output, seconds};
use anchorhold_proto::convert::{duration_to_wire, group_name_mistake};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;

/// `anchorhold token`.
#[derive(Args, Debug)]
pub(crate) struct TokenArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Subcommand, Debug)]
enum TokenCommand {
    /// Exchange the account's key for a token, and print only the token
    Create(CreateArgs),
    /// Show the identity and permissions of the given key or token
    Show,
}

#[derive(Args, Debug)]
struct CreateArgs {
    /// Who uses the token, such as a user's or a device's id
    subject: String,
    /// The token's role; it cannot exceed the key's. With --own the default is contributor
    #[arg(
        long,
        value_enum,
        default_value = "reader",
        default_value_if("own", "true", "contributor")
    )]
    role: Role,
    /// Its anchors get its subject as their creator, and it may update and delete those and no others.
    /// Needs an owner's key
    #[arg(long)]
    own: bool,
    /// How long the token is valid, up to 24h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = seconds)]
    lifetime: Duration,
    /// Restrict the token to anchors around this point
    #[arg(
        long,
        value_name = "LAT,LON",
        value_parser = lat_lon,
        allow_hyphen_values = true,
        requires = "radius_m"
    )]
    near: Option<v1::LatLon>,
    /// The radius around --near in meters
    #[arg(long, value_name = "METERS", requires = "near")]
    radius_m: Option<f64>,
    /// Restrict the token to this local space
    #[arg(long, value_name = "NUMBER", conflicts_with = "near")]
    space: Option<u32>,
    /// Restrict the token to the anchors whose ids it knows, and those linked with them. This is the default
    /// without --search, --near and --space
    #[arg(long, conflicts_with_all = ["near", "space", "search"])]
    known_ids: bool,
    /// Let the token search, list, watch and use aliases. It then finds every anchor that has no audience
    #[arg(long)]
    search: bool,
    /// Let the token download feature maps, to resolve on the device. A map can reveal a room
    #[arg(long)]
    maps: bool,
    /// It sees the restricted anchors of this group; may be given several times
    #[arg(long, value_name = "NAME", value_parser = group_name)]
    group: Vec<String>,
}

/// What a key or token may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    /// Read, search and localize
    Reader,
    /// Also create and update
    Contributor,
    /// Also delete
    Owner,
}

impl Role {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Contributor => "contributor",
            Self::Owner => "owner",
        }
    }

    pub(super) fn to_wire(self) -> i32 {
        i32::from(match self {
            Self::Reader => v1::AccessRole::Reader,
            Self::Contributor => v1::AccessRole::Contributor,
            Self::Owner => v1::AccessRole::Owner,
        })
    }

    pub(super) fn from_wire(role: i32) -> Option<Self> {
        Self::value_variants().iter().copied().find(|known| known.to_wire() == role)
    }
}

#[derive(Serialize)]
struct Created {
    token: String,
    expire_time: Option<String>,
}

#[derive(Serialize)]
struct Identity {
    admin: bool,
    admin_role: Option<String>,
    admin_key_name: Option<String>,
    account: Option<u32>,
    account_name: Option<String>,
    role: Option<Role>,
    key_id: Option<String>,
    issuer: Option<String>,
    subject: Option<String>,
    expire_time: Option<String>,
    area: Option<Area>,
    space: Option<u32>,
    own: bool,
    known_ids: bool,
    maps: bool,
    groups: Vec<String>,
    groups_claim: Option<String>,
    dropped_groups: Vec<String>,
}

#[derive(Serialize)]
struct Area {
    latitude_deg: f64,
    longitude_deg: f64,
    radius_m: f64,
}

/// Runs `anchorhold token`.
///
/// # Errors
/// As the cluster says.
pub(crate) async fn run(args: TokenArgs) -> anyhow::Result<()> {
    let context = Context::resolve(&args.client)?;
    match args.command {
        TokenCommand::Create(args) => create(&context, args).await,
        TokenCommand::Show => show(&context).await,
    }
}

async fn show(context: &Context) -> anyhow::Result<()> {
    let (caller, token) = match context.client_config(1) {
        Ok(config) => {
            let token = config.api_key.clone();
            (AdminClient::new(config)?, token)
        }
        Err(_) => (context.any_caller()?, String::new()),
    };
    let reply = caller.who_am_i(admin_v1::WhoAmIRequest {}).await;
    if let Some(claims) = issuer_and_audience(&token) {
        output::tell(&claims);
    }
    let identity = Identity::from(reply?);
    output::print(context.output, &identity, || identity.facts())
}

/// The claims that select the account of an OIDC issuer's token. They are read without verification, so
/// that a rejected token shows them too.
fn issuer_and_audience(token: &str) -> Option<String> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&bytes).ok()?;
    let issuer = claims.get("iss").filter(|issuer| issuer.as_str() != Some("anchorhold"))?;
    let name = if claims["aud"].is_null() { "client_id" } else { "aud" };
    Some(format!("the token has `iss` {issuer} and `{name}` {}", claims[name]))
}

async fn create(context: &Context, args: CreateArgs) -> anyhow::Result<()> {
    let area = args.near.zip(args.radius_m).map(|(center, radius_m)| {
        v1::token_scope::Kind::Area(v1::Circle { center: Some(center), radius_m })
    });
    let kind = area.or(args.space.map(v1::token_scope::Kind::LocalSpace));
    // Release 0.8.0 ignores the field `maps`, and takes a missing scope for the whole account.
    let with_maps = args.maps && !args.search;
    let kind = kind.or(with_maps.then_some(v1::token_scope::Kind::KnownIdsWithMaps(true)));
    let kind = kind.or(args.known_ids.then_some(v1::token_scope::Kind::KnownIds(true)));
    let (subject, own_subject) =
        if args.own { (String::new(), args.subject) } else { (args.subject, String::new()) };
    let request = v1::CreateTokenRequest {
        subject,
        own_subject,
        groups: args.group,
        role: args.role.to_wire(),
        lifetime: Some(duration_to_wire(args.lifetime)),
        scope: kind.map(|kind| v1::TokenScope { kind: Some(kind) }),
        search: args.search,
        maps: args.maps,
    };
    let reply = context.client().await?.create_token(request).await?;
    let expire_time = reply.expire_time.map(|time| time.to_string());
    let created = Created { token: reply.token, expire_time };
    output::print(context.output, &created, || created.token.clone())?;
    let until = created.expire_time.unwrap_or_default();
    let own = if args.own { " for its own anchors" } else { "" };
    output::tell(&format!("role {}{own}, valid until {until}", args.role.name()));
    Ok(())
}

fn group_name(text: &str) -> Result<String, &'static str> {
    group_name_mistake(text).map_or_else(|| Ok(text.to_owned()), Err)
}

fn lat_lon(text: &str) -> Result<v1::LatLon, String> {
    let parsed = text.split_once(',').and_then(|(latitude, longitude)| {
        let (latitude_deg, longitude_deg) =
            (latitude.trim().parse().ok()?, longitude.trim().parse().ok()?);
        Some(v1::LatLon { latitude_deg, longitude_deg })
    });
    parsed.ok_or_else(|| "use LAT,LON, such as 47.4647,8.5492".to_owned())
}

impl From<admin_v1::WhoAmIResponse> for Identity {
    fn from(reply: admin_v1::WhoAmIResponse) -> Self {
        let given = |text: String| Some(text).filter(|text| !text.is_empty());
        let kind = reply.scope.and_then(|scope| scope.kind);
        let (area, space) = match kind {
            Some(v1::token_scope::Kind::Area(v1::Circle { center, radius_m })) => {
                let v1::LatLon { latitude_deg, longitude_deg } = center.unwrap_or_default();
                (Some(Area { latitude_deg, longitude_deg, radius_m }), None)
            }
            Some(v1::token_scope::Kind::LocalSpace(number)) => (None, Some(number)),
            Some(
                v1::token_scope::Kind::KnownIds(_) | v1::token_scope::Kind::KnownIdsWithMaps(_),
            )
            | None => (None, None),
        };
        let known_ids = kind == Some(v1::token_scope::Kind::KnownIds(true));
        let with_maps = kind == Some(v1::token_scope::Kind::KnownIdsWithMaps(true));
        Self {
            admin: reply.admin,
            admin_role: given(reply.admin_role),
            admin_key_name: given(reply.admin_key_name),
            account: Some(reply.account).filter(|_| !reply.admin),
            account_name: given(reply.account_name),
            role: Role::from_wire(reply.role),
            key_id: given(reply.key_id),
            issuer: given(reply.issuer),
            subject: given(reply.subject),
            expire_time: reply.expire_time.map(|time| time.to_string()),
            area,
            space,
            own: reply.own,
            known_ids: known_ids || with_maps,
            maps: !reply.admin && !known_ids && reply.maps_denied != Some(true),
            groups: reply.groups,
            groups_claim: given(reply.groups_claim),
            dropped_groups: reply.dropped_groups,
        }
    }
}

impl Identity {
    fn facts(&self) -> String {
        let account = self.account_name.as_ref().zip(self.account);
        let role = self.role.map(Role::name).or(self.admin.then_some("administrator"));
        let area = self.area.as_ref().map(|area| {
            format!("{} m around {},{}", area.radius_m, area.latitude_deg, area.longitude_deg)
        });
        let groups = (!self.groups.is_empty()).then(|| self.groups.join(", "));
        let no_groups = self.groups_claim.as_ref().map(|claim| {
            format!(
                "none: the token has no claim `{claim}`, or that names no group of 1 to 64 bytes"
            )
        });
        let dropped = (!self.dropped_groups.is_empty())
            .then(|| format!("{:?}: a group's name has 1 to 64 bytes", self.dropped_groups));
        let maps = if self.maps { "the maps of the anchors that it reaches" } else { "no maps" };
        let facts = [
            ("account", account.map(|(name, number)| format!("{name} ({number})"))),
            ("role", role.map(str::to_owned)),
            ("admin role", self.admin_role.clone()),
            ("key name", self.admin_key_name.clone()),
            ("key id", self.key_id.clone()),
            ("issuer", self.issuer.clone()),
            ("subject", self.subject.clone()),
            ("expires", self.expire_time.clone()),
            ("confined to", area.or(self.space.map(|number| format!("local space {number}")))),
            ("reaches", self.known_ids.then(|| "only anchors whose ids it knows".to_owned())),
            ("downloads", self.subject.as_ref().map(|_| maps.to_owned())),
            ("groups", groups.or(no_groups)),
            ("dropped groups", dropped),
            ("changes", self.own.then(|| "only its own anchors".to_owned())),
        ];
        let facts = facts.into_iter().filter_map(|(name, value)| Some((name, value?)));
        output::facts(&facts.collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_issuer_and_audience_of_a_providers_token_are_shown() {
        let claims = BASE64_URL_SAFE_NO_PAD.encode(r#"{"iss":"https://id.example","aud":["a"]}"#);
        assert_eq!(
            issuer_and_audience(&format!("e30.{claims}.AA")).unwrap(),
            r#"the token has `iss` "https://id.example" and `aud` ["a"]"#
        );
        assert_eq!(issuer_and_audience("opaque"), None);
    }
}
