//! Adds up the pages of a count.

use std::collections::BTreeMap;

use anchorhold_proto::v1;

use crate::{Client, ClientError};

impl Client {
    /// Counts anchors through all pages. The result has the `count`, and the `groups` in the order of
    /// their keys.
    ///
    /// # Errors
    /// As [`Client::count_anchors`].
    pub async fn count_all(
        &self,
        mut request: v1::CountAnchorsRequest,
    ) -> Result<v1::CountAnchorsResponse, ClientError> {
        let (mut count, mut groups) = (0, BTreeMap::new());
        loop {
            let page = self.count_anchors(request.clone()).await?;
            count += page.count;
            for group in page.groups {
                groups.entry(group.key.clone()).and_modify(|sum| add(sum, &group)).or_insert(group);
            }
            if page.next_page_token.is_empty() {
                let groups = groups.into_values().collect();
                return Ok(v1::CountAnchorsResponse { count, groups, ..Default::default() });
            }
            request.page_token = page.next_page_token;
        }
    }
}

fn add(sum: &mut v1::AnchorGroup, part: &v1::AnchorGroup) {
    sum.count += part.count;
    if let Some((mean, other)) = sum.mean_position.as_mut().zip(part.mean_position) {
        let weight = part.count as f64 / sum.count as f64;
        mean.latitude_deg += weight * (other.latitude_deg - mean.latitude_deg);
        mean.longitude_deg += weight * (other.longitude_deg - mean.longitude_deg);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_of_a_tile_on_two_pages_is_weighted() {
        let tile = |count, latitude_deg, longitude_deg| v1::AnchorGroup {
            key: "0/0/0".to_owned(),
            count,
            mean_position: Some(v1::LatLon { latitude_deg, longitude_deg }),
        };
        let mut sum = tile(3, 0.0, 8.0);
        add(&mut sum, &tile(1, 4.0, 0.0));
        assert_eq!(sum, tile(4, 1.0, 6.0));
    }
}
