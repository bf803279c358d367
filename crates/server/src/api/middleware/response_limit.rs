//! Keeps a response within the size that its client accepts.
//!
//! A client names the size in the metadata `anchorhold-response-bytes-max`. Items are shortened from
//! the end until the response fits, and each method says how to get what was left out. The first item
//! always stays whole, so that asking again makes progress.

use anchorhold_model::AnchorId;
use anchorhold_proto::convert::Encoded;
use anchorhold_proto::limits::{
    RESPONSE_BYTES_METADATA, RESPONSE_BYTES_MIN, STOCK_CLIENT_MESSAGE_BYTES_MAX,
};
use anchorhold_proto::v1::batch_create_anchors_result::Result as Created;
use anchorhold_proto::v1::batch_get_anchors_result::Result as Got;
use anchorhold_proto::v1::batch_update_anchors_result::Result as Updated;
use anchorhold_proto::{Failure, FieldError, Reason, v1};
use prost::Message;
use tonic::metadata::MetadataMap;

/// Room for what is set after the items are cut, such as a page token.
const RESERVE_BYTES: usize = 256;
/// Bytes of an id as text.
const ID_BYTES: usize = 36;

/// The size that a request's metadata names.
pub(crate) fn from_metadata(metadata: &MetadataMap) -> Result<Option<usize>, Failure> {
    let Some(value) = metadata.get(RESPONSE_BYTES_METADATA) else { return Ok(None) };
    let bytes = value.to_str().ok().and_then(|text| text.trim().parse::<usize>().ok());
    let bytes = bytes.filter(|bytes| RESPONSE_BYTES_MIN <= *bytes).ok_or_else(|| {
        let problem = format!("metadata must be a number of bytes, at least {RESPONSE_BYTES_MIN}");
        FieldError::invalid(RESPONSE_BYTES_METADATA, problem)
    })?;
    Ok(Some(bytes))
}

/// Bytes that a response must lose.
fn excess(response: &impl Message, bytes_max: Option<usize>) -> usize {
    bytes_max.map_or(0, |most| (response.encoded_len() + RESERVE_BYTES).saturating_sub(most))
}

/// Calls `shorten`, which returns the bytes that it saved, on items from the last one on until enough is
/// saved. Returns how many items stay whole.
fn shorten_tail<Item>(
    items: &mut [Item],
    mut excess: usize,
    mut shorten: impl FnMut(&mut Item) -> usize,
) -> usize {
    let mut whole = items.len();
    while 0 < excess && 1 < whole {
        whole -= 1;
        excess = excess.saturating_sub(shorten(&mut items[whole]));
    }
    whole
}

/// Cuts a page, which must fit a stock client in any case. Returns how many anchors are left.
pub(crate) fn fit_page(
    page: &mut Encoded<v1::ListAnchorsResponse>,
    bytes_max: Option<usize>,
) -> usize {
    let most = bytes_max.unwrap_or(usize::MAX).min(STOCK_CLIENT_MESSAGE_BYTES_MAX);
    let excess = excess(page, Some(most));
    let whole = shorten_tail(&mut page.anchors, excess, |anchor| anchor.len());
    page.anchors.truncate(whole);
    whole
}

/// Replaces the last anchors by their ids. `ids` has one for each anchor.
pub(crate) fn fit_located(
    response: &mut Encoded<v1::LocateResponse>,
    ids: &[AnchorId],
    bytes_max: Option<usize>,
) {
    let excess = excess(response, bytes_max);
    let whole = shorten_tail(&mut response.anchors, excess, |located| {
        located.len().saturating_sub(ID_BYTES)
    });
    response.anchors.truncate(whole);
    response.rest.ids_omitted = ids.iter().skip(whole).map(AnchorId::to_string).collect();
}

/// Replaces the last anchors by errors.
pub(crate) fn fit_got(response: &mut v1::BatchGetAnchorsResponse, bytes_max: Option<usize>) {
    let excess = excess(response, bytes_max);
    shorten_tail(&mut response.results, excess, |item| {
        let Some(Got::Anchor(anchor)) = &item.result else { return 0 };
        let error = Failure::new(Reason::ResponseTooLarge, "no room; ask for this id again");
        let error = v1::ItemError::from(error);
        let saved = anchor.encoded_len().saturating_sub(error.encoded_len());
        if 0 < saved {
            item.result = Some(Got::Error(error));
        }
        saved
    });
}

/// Shortens the last anchors as `ids_only` does.
pub(crate) fn fit_created(response: &mut v1::BatchCreateAnchorsResponse, bytes_max: Option<usize>) {
    let excess = excess(response, bytes_max);
    response.ids_only_from = keep_ids_only(&mut response.results, excess, |item| {
        if let Some(Created::Anchor(anchor)) = &mut item.result { Some(anchor) } else { None }
    });
}

/// As [`fit_created`].
pub(crate) fn fit_updated(response: &mut v1::BatchUpdateAnchorsResponse, bytes_max: Option<usize>) {
    let excess = excess(response, bytes_max);
    response.ids_only_from = keep_ids_only(&mut response.results, excess, |item| {
        if let Some(Updated::Anchor(anchor)) = &mut item.result { Some(anchor) } else { None }
    });
}

/// Shortens the anchors of the last items. Returns the index of the first of those, if there is one.
fn keep_ids_only<Item>(
    items: &mut [Item],
    excess: usize,
    anchor_of: fn(&mut Item) -> Option<&mut v1::Anchor>,
) -> Option<u32> {
    let whole = shorten_tail(items, excess, |item| {
        let Some(anchor) = anchor_of(item) else { return 0 };
        let before = anchor.encoded_len();
        *anchor = id_only(std::mem::take(anchor));
        before - anchor.encoded_len()
    });
    u32::try_from(whole).ok().filter(|_| whole < items.len())
}

/// What `ids_only` leaves of an anchor.
pub(crate) fn id_only(anchor: v1::Anchor) -> v1::Anchor {
    let v1::Anchor { id, etag, revision, .. } = anchor;
    v1::Anchor { id, etag, revision, ..v1::Anchor::default() }
}
