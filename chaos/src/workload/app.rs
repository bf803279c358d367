//! The users of an AR app. Each has a token, changes only its own anchors, and watches all the time.
//!
//! Users store maps, leave notes that link to anybody's anchors, and look at anchors that may be hidden
//! from them. Hosts host and resolve. In the end everybody reads the own maps back.
//!
//! Not here: what values mean (`history::app`), judging (`checker::app`).

pub(super) mod hosting;
mod maps;
pub(super) mod revocation;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anchorhold_client::{Client, ClientError, v1};
use parking_lot::Mutex;
use rand::Rng as _;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use self::maps::OwnMaps;
use super::population::anywhere;
use super::running::ClientTask;
use super::stage::Stage;
use super::wire::{self, Draft, Request, Write};
use super::{AppConfig, Clients};
use crate::history::app::{Audience, group_of};
use crate::history::{Action, Outcome, Position, Row, ViewedBy, value_of};

/// Clients that store `maps_at_start`.
const LOADERS: u32 = 4;
/// Notes that a user keeps; older ones are deleted.
const NOTES_MAX: usize = 50;
/// Anchors on the board.
const BOARD_MAX: usize = 32;
/// Time between two tokens of a user. Each is valid for a day, so a renewal may fail.
const RENEW_INTERVAL: Duration = Duration::from_secs(600);
const TOKEN_LIFETIME: prost_types::Duration = prost_types::Duration { seconds: 86_400, nanos: 0 };
/// Longest wait before a look whether the workload has stopped, and the pause after an error.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An anchor that all users know of, whether or not they may see it.
#[derive(Clone, Copy)]
struct Known {
    id: u128,
    position: Position,
}

/// The latest anchors of all users.
type Board = Arc<Mutex<VecDeque<Known>>>;

/// One user.
struct User {
    task: ClientTask,
    client: Client,
    board: Board,
}

async fn token(owner: &Client, user: u32) -> Result<String, ClientError> {
    let request = v1::CreateTokenRequest {
        own_subject: format!("user-{user}"),
        groups: vec![format!("team-{}", group_of(user))],
        lifetime: Some(TOKEN_LIFETIME),
        search: true,
        maps: true,
        ..Default::default()
    };
    Ok(owner.create_token(request).await?.token)
}

/// Connects a client for each user, host and loader, with a token that the account's owner makes.
pub(super) async fn sign_in(
    config: &AppConfig,
    clients: &Clients,
    owner: &Client,
    deadline: Duration,
) -> Result<Vec<Client>, ClientError> {
    let loaders = if config.maps_at_start == 0 { 0 } else { LOADERS };
    let mut users = Vec::new();
    for user in 0..config.clients + config.hosts + loaders {
        users.push(clients.client(&token(owner, user).await?, deadline).await?);
    }
    Ok(users)
}

/// Stores `maps_at_start`, and starts all clients.
pub(super) async fn start(
    config: AppConfig,
    task_of: impl Fn(u32) -> ClientTask,
) -> anyhow::Result<Vec<JoinHandle<anyhow::Result<()>>>> {
    let (board, stage) = (Board::default(), task_of(0).stage);
    let user = |(number, client): (u32, &Client)| User {
        task: task_of(number),
        client: client.clone(),
        board: Arc::clone(&board),
    };
    let (loaders, users): (Vec<User>, Vec<User>) =
        (0..).zip(&stage.users).map(user).partition(|user| config.is_loader(user.task.number));
    let loads = (0..).zip(loaders).map(|(number, loader)| {
        let count = (config.maps_at_start + number) / LOADERS;
        tokio::spawn(maps::load(loader, config.clone(), count))
    });
    let mut tasks = Vec::new();
    for loaded in futures::future::try_join_all(loads.collect::<Vec<_>>()).await? {
        let (loader, maps) = loaded?;
        tasks.push(tokio::spawn(async move {
            while loader.task.stage.goes_on() {
                sleep(POLL_INTERVAL).await;
            }
            maps.read_back(&loader).await
        }));
    }
    for user in users {
        let number = user.task.number;
        tasks.push(tokio::spawn(watch(Arc::clone(&stage), number, user.client.clone())));
        tasks.push(if number < config.clients {
            tokio::spawn(user.run(config.clone()))
        } else {
            tokio::spawn(hosting::run(user))
        });
    }
    Ok(tasks)
}

/// What a call showed. A watch may name an anchor that is gone without its properties.
fn shown<'a>(anchors: impl IntoIterator<Item = &'a v1::Anchor>) -> Outcome {
    let row = |anchor: &v1::Anchor| {
        let id = wire::id_of_text(&anchor.id).unwrap_or_default();
        Row { id, value: value_of(anchor), ..Row::NOTHING }
    };
    Outcome::Rows { rows: anchors.into_iter().map(row).collect(), complete: true }
}

/// Records what a user's watch of the whole account shows, and renews the user's token.
async fn watch(stage: Arc<Stage>, user: u32, client: Client) -> anyhow::Result<()> {
    let mut watch = client.watch(v1::WatchRequest::default());
    let mut renewed = Instant::now();
    while stage.goes_on() {
        if RENEW_INTERVAL < renewed.elapsed()
            && let Ok(token) = token(&stage.client, user).await
        {
            client.set_credential(&token)?;
            renewed = Instant::now();
        }
        match timeout(POLL_INTERVAL, watch.next()).await {
            Ok(Ok(response)) if !response.events.is_empty() => {
                let seen = shown(response.events.iter().filter_map(|event| event.anchor.as_ref()));
                let view = Action::View { by: ViewedBy::Watch };
                stage.record_read((user, stage.clock.now_ns()), view, Ok((seen, None)))?;
            }
            Ok(Err(error)) if error.needs_watch_restart() => watch.restart(),
            Ok(Err(_)) => sleep(POLL_INTERVAL).await,
            Ok(Ok(_)) | Err(_) => {}
        }
    }
    Ok(())
}

impl User {
    async fn run(mut self, config: AppConfig) -> anyhow::Result<()> {
        let (mut maps, mut notes) = (OwnMaps::new(&config), VecDeque::new());
        while self.task.turn().await {
            if self.task.rng.random_bool(config.map_share) {
                maps.change(&mut self).await?;
                continue;
            }
            match self.task.rng.random_range(0..100) {
                0..30 => self.leave_note(&mut notes).await?,
                30..33 => maps.read_one(&mut self).await?,
                _ => self.look().await?,
            }
        }
        maps.read_back(&self).await
    }

    /// Does a write. Returns the anchor's id if it was acknowledged.
    async fn write(&self, write: Write) -> anyhow::Result<Option<u128>> {
        let written = self.task.stage.write(self.task.number, write).await?;
        let Some(Outcome::Written { id, .. }) = written.outcomes.first() else { return Ok(None) };
        Ok(Some(*id))
    }

    async fn delete(&mut self, id: u128) -> anyhow::Result<()> {
        let write = Write::delete(&mut self.task.rng, id);
        self.write(write).await.map(drop)
    }

    /// Creates an anchor with the audience of its value: beside `target` and linked to it, or anywhere.
    async fn create(&mut self, target: Option<Known>) -> anyhow::Result<Option<u128>> {
        let position = target.map_or_else(|| anywhere(&mut self.task.rng), |it| it.position);
        let (value, group) = (self.task.next_value(), group_of(self.task.number));
        let audience = match Audience::of(value) {
            Audience::Private => vec!["creator".to_owned()],
            Audience::Shared => vec![format!("group:team-{group}")],
            Audience::Public => Vec::new(),
        };
        let link = |target: Known| v1::Link {
            anchor_id: wire::text_of_id(target.id),
            x_m: 1.0,
            ..Default::default()
        };
        let links = target.into_iter().map(link).collect();
        let draft = Draft { value, position, expire: None };
        let write = Write::create_by(&mut self.task.rng, draft, |anchor, request_id| {
            let anchor = Some(v1::Anchor { audience, links, ..anchor });
            Request::Create(v1::CreateAnchorRequest { anchor, request_id })
        });
        let id = self.write(write).await?;
        id.into_iter().for_each(|id| self.announce(Known { id, position }));
        Ok(id)
    }

    fn announce(&self, anchor: Known) {
        let mut board = self.board.lock();
        board.push_front(anchor);
        board.truncate(BOARD_MAX);
    }

    fn pick(&mut self) -> Option<Known> {
        let board = self.board.lock();
        board.get(self.task.rng.random_range(0..board.len().max(1))).copied()
    }

    async fn leave_note(&mut self, notes: &mut VecDeque<u128>) -> anyhow::Result<()> {
        if NOTES_MAX <= notes.len()
            && let Some(oldest) = notes.pop_front()
        {
            return self.delete(oldest).await;
        }
        let target = self.pick();
        notes.extend(self.create(target).await?);
        Ok(())
    }

    /// Asks for an anchor of the board, or for those around it, in one of the ways that an app can.
    async fn look(&mut self) -> anyhow::Result<()> {
        let Some(Known { id, position }) = self.pick() else { return Ok(()) };
        let (id, client) = (wire::text_of_id(id), &self.client);
        let begun = (self.task.number, self.task.stage.clock.now_ns());
        let (by, answer) = match self.task.rng.random_range(0..10) {
            0..3 => {
                let reply = client.get_anchor(id.as_str()).await;
                (ViewedBy::Get, reply.map(|it| (shown(&it.anchor), it.serving)))
            }
            3..6 => {
                let filter = Some(v1::Filter { linked_to: id, ..Default::default() });
                let reply = client
                    .list_anchors(v1::ListAnchorsRequest { filter, ..Default::default() })
                    .await;
                (ViewedBy::List, reply.map(|it| (shown(&it.anchors), None)))
            }
            6..9 => {
                let near =
                    v1::NearPoint::on_earth(position.latitude_deg, position.longitude_deg, 0.0, 8);
                let near = v1::NearPoint { radius_m: Some(100.0), ..near }.into();
                let reply = client.locate(v1::LocateRequest { allow_partial: true, ..near }).await;
                let found = |it: v1::LocateResponse| {
                    shown(it.anchors.iter().filter_map(|located| located.anchor.as_ref()))
                };
                (ViewedBy::Locate, reply.map(|it| (found(it), None)))
            }
            _ => {
                let named = v1::Anchor { id: id.clone(), ..Default::default() };
                // That it has no map says that the anchor exists, too.
                let reply = maps::fetch(client, id).await;
                (ViewedBy::GetMap, reply.map(|it| (shown([&named]), it.serving)))
            }
        };
        self.task.stage.record_read(begun, Action::View { by }, answer).map(drop)
    }
}
