//! Single calls to one node, without the SDK's retries and redirects.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anchorhold_client::v1;
use anchorhold_model::{AnchorId, Key};
use anchorhold_proto::text::uuid_text;
use anchorhold_proto::v1::anchor_service_client::AnchorServiceClient;
use anchorhold_tls::Connector;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

/// How long one call may take.
const CALL_DEADLINE: Duration = Duration::from_secs(2);

/// One node, as one account calls it.
pub(super) struct Probe {
    pub(super) anchors: AnchorServiceClient<Channel>,
    authorization: MetadataValue<Ascii>,
}

impl Probe {
    pub(super) fn new(
        address: SocketAddr,
        ca_file: Option<&Path>,
        api_key: &str,
    ) -> anyhow::Result<Self> {
        let endpoint = Endpoint::from_shared(anchorhold_cluster::url(address, ca_file))?;
        let endpoint = endpoint.timeout(CALL_DEADLINE).connect_timeout(CALL_DEADLINE);
        let channel = match ca_file {
            Some(_) => Connector::new(ca_file)?.channel(endpoint),
            None => endpoint.connect_lazy(),
        };
        let authorization = format!("Bearer {api_key}").parse()?;
        Ok(Self { anchors: AnchorServiceClient::new(channel), authorization })
    }

    /// A request with the account's key.
    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("authorization", self.authorization.clone());
        request
    }

    /// Whether the node answers a LOCAL read of an id.
    pub(super) async fn answers_read(&mut self, id: &str) -> bool {
        let read = Some(v1::ReadOptions::local());
        let request = self.request(v1::GetAnchorRequest { id: id.to_owned(), read });
        is_answer(self.anchors.get_anchor(request).await)
    }

    /// Whether the node answers a delete of an id.
    pub(super) async fn answers_delete(&mut self, id: &str) -> bool {
        let request = self.request(delete(id));
        is_answer(self.anchors.delete_anchor(request).await)
    }
}

fn is_answer<T>(reply: Result<T, Status>) -> bool {
    reply.err().is_none_or(|status| status.code() == Code::NotFound)
}

/// A delete. That of an unused id is committed like any write, and changes nothing.
pub(super) fn delete(id: &str) -> v1::DeleteAnchorRequest {
    v1::DeleteAnchorRequest { id: id.to_owned(), ..Default::default() }
}

/// A valid id in `[start, end)` that no anchor has: all 42 bits of its hash are set. `None` if the
/// range is narrower than a cell.
pub(super) fn unused_id(start: u128, end: Option<u128>) -> Option<String> {
    const CELL_AND_ABOVE: u128 = u128::MAX << 58;
    const VERSION_AND_VARIANT: u128 = 0xf << 76 | 0x3 << 62;
    let id_of = |key: u128| {
        let key = key & !VERSION_AND_VARIANT | 0x8 << 76 | 0x2 << 62 | 1 << 58 | !CELL_AND_ABOVE;
        AnchorId::from_key(Key(key)).ok().map(|id| id.key().0)
    };
    let next_cells = (start >> 80).saturating_add(1) << 80;
    let mut ids = [start, next_cells].into_iter().filter_map(id_of);
    ids.find(|id| start <= *id && end.is_none_or(|end| *id < end)).map(uuid_text)
}

#[cfg(test)]
mod tests {
    use anchorhold_proto::text::uuid_number;

    use super::*;

    #[test]
    fn an_unused_id_is_valid_and_lies_in_its_range() {
        let account = 7_u128 << 96;
        for start in [account, account | 0x1234_8fff << 64, account | 0x1234_f000 << 64] {
            let end = start + (1 << 82);
            let id = uuid_number(&unused_id(start, Some(end)).unwrap()).unwrap();
            assert!((start..end).contains(&id) && AnchorId::from_key(Key(id)).is_ok(), "{id:x}");
        }
        assert_eq!(unused_id(account, Some(account + 1)), None);
    }
}
