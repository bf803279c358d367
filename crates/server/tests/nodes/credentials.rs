//! Makes keys and tokens for the tests of access.

use anchorhold_proto::admin_v1::cluster_service_client::ClusterServiceClient;
use anchorhold_proto::v1::AccessRole;
use anchorhold_proto::v1::token_service_client::TokenServiceClient;
use anchorhold_proto::{Reason, admin_v1, reason_of, v1};
use tonic::Status;

use crate::cluster::Cluster;

pub(crate) fn reason(status: Status) -> Reason {
    reason_of(&status).unwrap_or_else(|| panic!("{status:?}"))
}

/// A token that may search and download maps.
pub(crate) fn terms(subject: &str, role: AccessRole) -> v1::CreateTokenRequest {
    let (subject, role) = (subject.to_owned(), role.into());
    v1::CreateTokenRequest { subject, role, search: true, maps: true, ..Default::default() }
}

/// The same for a token that changes only its own anchors.
pub(crate) fn own_terms(subject: &str) -> v1::CreateTokenRequest {
    v1::CreateTokenRequest { own_subject: subject.to_owned(), ..terms("", AccessRole::Unspecified) }
}

/// These terms with only the rights that a scope gives by itself.
pub(crate) fn only(
    scope: Option<v1::TokenScope>,
    terms: v1::CreateTokenRequest,
) -> v1::CreateTokenRequest {
    v1::CreateTokenRequest { scope, search: false, maps: false, ..terms }
}

pub(crate) fn known_ids_with_maps() -> Option<v1::TokenScope> {
    Some(v1::TokenScope { kind: Some(v1::token_scope::Kind::KnownIdsWithMaps(true)) })
}

pub(crate) fn known_ids() -> Option<v1::TokenScope> {
    Some(v1::TokenScope { kind: Some(v1::token_scope::Kind::KnownIds(true)) })
}

pub(crate) fn area(latitude_deg: f64, longitude_deg: f64, radius_m: f64) -> Option<v1::TokenScope> {
    let center = Some(v1::LatLon { latitude_deg, longitude_deg });
    Some(v1::TokenScope {
        kind: Some(v1::token_scope::Kind::Area(v1::Circle { center, radius_m })),
    })
}

pub(crate) fn local_space(number: u32) -> Option<v1::TokenScope> {
    Some(v1::TokenScope { kind: Some(v1::token_scope::Kind::LocalSpace(number)) })
}

impl Cluster {
    pub(crate) async fn who(
        &self,
        node: usize,
        key: &str,
    ) -> Result<admin_v1::WhoAmIResponse, Reason> {
        let mut client = ClusterServiceClient::new(self.authorized(node, key));
        let who = client.who_am_i(admin_v1::WhoAmIRequest {}).await;
        who.map(tonic::Response::into_inner).map_err(reason)
    }

    /// A named key of the account that `key` belongs to.
    pub(crate) async fn named_key(&self, key: &str, role: AccessRole) -> String {
        let request = admin_v1::CreateNamedApiKeyRequest {
            account: self.who(0, key).await.unwrap().account,
            name: "app".to_owned(),
            role: role.into(),
            ..Default::default()
        };
        self.accounts(0).create_named_api_key(request).await.unwrap().into_inner().api_key
    }

    pub(crate) async fn token(
        &self,
        key: &str,
        terms: v1::CreateTokenRequest,
    ) -> Result<String, Reason> {
        let created = TokenServiceClient::new(self.authorized(0, key)).create_token(terms).await;
        created.map(|created| created.into_inner().token).map_err(reason)
    }

    /// Revokes a key, and waits until the first node refuses it.
    pub(crate) async fn revoke(&self, key: &str) {
        let admin_v1::WhoAmIResponse { account, key_id, .. } = self.who(0, key).await.unwrap();
        let request = admin_v1::RevokeApiKeyRequest { account, key_id, ..Default::default() };
        self.accounts(0).revoke_api_key(request).await.unwrap();
        crate::cluster::eventually("the key is refused", || async { self.who(0, key).await.err() })
            .await;
    }
}
