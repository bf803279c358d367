//! Requests to watch, and what a page of the responses removes.

use std::sync::Arc;

use anchorhold_model::{Key, Space, Viewer};
use prost::Message;

use super::Scope;
use super::filter::FilterSpec;
use super::query::list_from_wire;
use super::region::RegionSpec;
use crate::query::Dialect;
use crate::{FieldError, QueryHash, Reason, ResumeToken, v1};

/// A checked request to watch.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchSpec {
    /// Only this space.
    pub space: Option<Space>,
    /// Only this region.
    pub region: Option<RegionSpec>,
    /// Which anchors count.
    pub filter: FilterSpec,
    /// Whether a new watch sends the anchors that exist already.
    pub include_existing: bool,
    /// Where to go on; `None` starts a new watch.
    pub resume_token: Option<ResumeToken>,
    /// Whether responses with events may leave out the resume token.
    pub sparse_resume_tokens: bool,
    /// Whether keys whose changes are not kept any more are listed again.
    pub catch_up: bool,
    /// What resume tokens must be encoded for.
    pub query: QueryHash,
}

/// Checks a request to watch the anchors of an account within the caller's scope. Tokens are bound to
/// the cluster too: one that was restored from a backup has the same accounts, but other revisions. If the
/// expression searches within text, they are bound to the `dialect`, which decides what it matches. A
/// token of the other dialect has expired, unless the watch catches up: then all anchors are listed whole.
///
/// # Errors
/// [`FieldError`] with a path within the request.
pub fn watch_from_wire(
    cluster_id: u128,
    account: u32,
    scope: Option<Scope>,
    viewer: Option<Arc<Viewer>>,
    dialect: Dialect,
    request: v1::WatchRequest,
) -> Result<WatchSpec, FieldError> {
    let v1::WatchRequest {
        space,
        region,
        filter,
        include_existing,
        resume_token,
        sparse_resume_tokens,
        catch_up,
    } = request;
    let filter = filter.filter(|filter| *filter != v1::Filter::default());
    let list = v1::ListAnchorsRequest { space, region, filter, ..Default::default() };
    let confined = scope.map_or([0.0; 4], |scope| match scope {
        Scope::Area { center, radius } => {
            [1.0, center.latitude_deg(), center.longitude_deg(), radius.get()]
        }
        Scope::LocalSpace(space) => [2.0, space.into(), 0.0, 0.0],
    });
    let mut conditions = list.encode_to_vec();
    conditions.extend(cluster_id.to_be_bytes());
    conditions.extend(confined.into_iter().flat_map(f64::to_be_bytes));
    // Other groups see other anchors, so a watch that went on would miss some and keep others.
    for group in viewer.iter().flat_map(|viewer| &viewer.groups) {
        conditions.extend((group.len() as u64).to_be_bytes());
        conditions.extend(group.as_bytes());
    }
    let mut list = list_from_wire(account, list)?;
    let mut query = QueryHash::of("Watch", account, &conditions);
    if dialect == Dialect::Current {
        list.filter.use_current_dialect().map_err(|error| error.within("filter"))?;
    }
    let mut relisted = None;
    if list.filter.expression.as_ref().is_some_and(|it| it.condition().searches_text()) {
        let mut other = QueryHash::of("Watch without accents", account, &conditions);
        if dialect == Dialect::Current {
            std::mem::swap(&mut query, &mut other);
        }
        let old = ResumeToken::decode(&resume_token, other).ok().flatten();
        relisted = old.map(|old| ResumeToken { unlisted: Some(Key::FIRST), ..old });
        if relisted.is_some() && !catch_up {
            let problem = "the cluster's upgrade has changed what the expression's search matches: \
                           resume with `catch_up`, or watch again with `include_existing` and no token";
            return Err(FieldError::because(Reason::ResumeTokenExpired, "resume_token", problem));
        }
    }
    Ok(WatchSpec {
        space: list.space,
        region: list.region,
        filter: FilterSpec { scope, viewer, ..list.filter },
        include_existing,
        resume_token: match relisted {
            None => ResumeToken::decode(&resume_token, query)?,
            Some(token) => Some(token),
        },
        sparse_resume_tokens,
        catch_up,
        query,
    })
}

impl v1::ListedRange {
    /// Whether a copy must drop the anchor with this id, before it applies the response's events.
    pub fn removes(&self, id: &str) -> bool {
        (self.start.as_str()..self.end.as_str()).contains(&id)
            && self.unchanged.binary_search_by(|it| it.as_str().cmp(id)).is_err()
    }
}
