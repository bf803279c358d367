//! The floor that an anchor needs before its first map, since like floors fit each other's maps.

use anchorhold_client::{Client, v1};
use anchorhold_proto::floor::{FLOOR_TAG_PREFIX, floor_name, floors_of};
use clap::Args;
use prost_types::FieldMask;

use crate::context::exit::{Exit, Failure};

#[derive(Args, Debug)]
pub(super) struct FloorArgs {
    /// The anchor's floor, which is added as a tag such as floor:3. A first map needs this, --no-floor or such a tag
    #[arg(long, value_name = "NAME", value_parser = floor_name)]
    floor: Option<String>,
    /// The anchor is outdoors, or on a single level
    #[arg(long, conflicts_with = "floor")]
    no_floor: bool,
}

impl FloorArgs {
    /// Refuses a first map without a floor, and flags that contradict the anchor's tags.
    pub(super) fn check(&self, anchor: &v1::Anchor) -> Result<(), Failure> {
        let tagged = floors_of(&anchor.tags);
        let Some(stored) = tagged.first() else {
            if self.floor.is_some() || self.no_floor || anchor.feature_map.is_some() {
                return Ok(());
            }
            let next = "give --floor 3 in a building with several floors, or --no-floor outdoors \
                        and on a single level";
            return Err(Failure::new(Exit::Usage, "a first map needs the anchor's floor", next));
        };
        if self.no_floor || self.floor.as_ref().is_some_and(|name| !tagged.contains(name)) {
            let problem = format!("a tag puts the anchor on floor {stored:?}");
            let next = "leave the flag out, or change the tags with `anchorhold anchor update`";
            return Err(Failure::new(Exit::Usage, problem, next));
        }
        Ok(())
    }

    /// Adds the floor's tag, if the anchor lacks it. Takes and returns the etag that the next write demands, if any.
    pub(super) async fn store(
        &self,
        client: &Client,
        id: &str,
        etag: Option<String>,
    ) -> anyhow::Result<Option<String>> {
        let Some(name) = &self.floor else { return Ok(etag) };
        // The tags may have changed while the map was built.
        let current = client.get_anchor(id).await?.anchor.unwrap_or_default();
        self.check(&current)?;
        let v1::Anchor { id, mut tags, etag: read, .. } = current;
        if floors_of(&tags).contains(name) {
            return Ok(etag);
        }
        tags.push(format!("{FLOOR_TAG_PREFIX}{name}"));
        let anchor = v1::Anchor { id, tags, etag: etag.unwrap_or(read), ..Default::default() };
        let update_mask = Some(FieldMask { paths: vec!["tags".to_owned()] });
        let request =
            v1::UpdateAnchorRequest { anchor: Some(anchor), update_mask, ..Default::default() };
        Ok(client.update_anchor(request).await?.anchor.map(|it| it.etag))
    }
}
