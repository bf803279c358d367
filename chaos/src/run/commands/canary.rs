//! An anchor of a pinned region with a unique marker in every field, and the search for it.
//!
//! The same search runs over the pinned region's own files. A field that it does not find there is
//! reported, because its absence elsewhere proves nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anchorhold_client::v1;
use anchorhold_proto::text::uuid_number;
use anyhow::Context as _;
use rand::Rng as _;
use rand::rngs::StdRng;

use super::probe::Probe;
use super::{new_account, note};
use crate::driver::NodeHandle;
use crate::events::{CanarySearch, RegionEvent};
use crate::run::Run;

/// The markers of one anchor.
#[derive(Clone, Debug)]
pub(super) struct Canary {
    region: String,
    /// Field and bytes. A field has one entry for each way in which it may be written.
    markers: Vec<(&'static str, Vec<u8>)>,
}

impl Canary {
    /// Creates the anchor in a new account, then sends its reads and writes to every other region.
    pub(super) async fn plant(run: &Run, region: &str, rng: &mut StdRng) -> anyhow::Result<Self> {
        let (client, api_key) = new_account(run, region, rng).await?;
        let mut canary = Self { region: region.to_owned(), markers: Vec::new() };
        let mut text = |field| canary.text(field, rng);
        let properties = BTreeMap::from([(text("property name"), text("property value"))]);
        let (tags, creator) = (vec![text("tag")], text("creator"));
        let (format, content) = (text("feature map format"), text("feature map content").into());
        let [latitude, longitude, height] =
            ["latitude", "longitude", "height"].map(|field| canary.number(field, rng));
        let pose = Some(v1::Pose::on_earth(latitude, longitude, height));
        let anchor = Some(v1::Anchor { pose, properties, tags, creator, ..Default::default() });
        let create = v1::CreateAnchorRequest { anchor, ..Default::default() };
        let id = client.create_anchor(create.clone()).await?.anchor.context("no anchor")?.id;
        canary.id(&id)?;
        let feature_map = Some(v1::FeatureMap { format, content });
        let set = v1::SetFeatureMapRequest { id: id.clone(), feature_map, ..Default::default() };
        client.set_feature_map(set.clone()).await?;

        let mut found = CanarySearch { region: region.to_owned(), ..CanarySearch::default() };
        for node in run.driver.members().into_iter().filter(|node| node.region != region) {
            let mut probe = Probe::new(node.client_address, run.driver.ca_file(), &api_key)?;
            let (create, set) = (probe.request(create.clone()), probe.request(set.clone()));
            let list = probe.request(v1::ListAnchorsRequest::default());
            let calls = [
                ("GetAnchor", probe.answers_read(&id).await),
                ("ListAnchors", probe.anchors.list_anchors(list).await.is_ok()),
                ("CreateAnchor", probe.anchors.create_anchor(create).await.is_ok()),
                ("SetFeatureMap", probe.anchors.set_feature_map(set).await.is_ok()),
            ];
            found.searched += calls.len() as u64;
            let served = calls.into_iter().filter(|(_, is_served)| *is_served);
            found.leaks.extend(served.map(|(call, _)| format!("{} served {call}", node.name)));
        }
        note(run, RegionEvent::Canary(found))?;
        Ok(canary)
    }

    fn text(&mut self, field: &'static str, rng: &mut StdRng) -> String {
        let text = format!("canary{:016x}", rng.random::<u64>());
        self.markers.push((field, text.clone().into_bytes()));
        text
    }

    /// A number that is valid as latitude, longitude and height.
    fn number(&mut self, field: &'static str, rng: &mut StdRng) -> f64 {
        let number: f64 = rng.random_range(10.0..80.0);
        let forms = [number.to_le_bytes().into(), number.to_string().into_bytes()];
        self.markers.extend(forms.map(|form| (field, form)));
        number
    }

    fn id(&mut self, text: &str) -> anyhow::Result<()> {
        let number = uuid_number(text).context("the anchor's id is no UUID")?;
        let forms = [
            text.as_bytes().to_vec(),
            format!("{number:032x}").into_bytes(),
            number.to_string().into_bytes(),
            number.to_be_bytes().into(),
            postcard::to_extend(&number, Vec::new())?,
        ];
        self.markers.extend(forms.map(|form| ("id", form)));
        Ok(())
    }

    /// The fields of which a marker is in these bytes.
    fn fields_in(&self, bytes: &[u8]) -> BTreeSet<&'static str> {
        // Filter by a marker's last two bytes: an id begins with zeros, of which files are full.
        let pair = |pair: &[u8]| usize::from(pair[0]) << 8 | usize::from(pair[1]);
        let mut is_end = vec![false; 1 << 16];
        self.markers
            .iter()
            .for_each(|(_, marker)| is_end[pair(&marker[marker.len() - 2..])] = true);
        let ends = bytes.windows(2).enumerate().filter(|(_, two)| is_end[pair(two)]);
        let found = ends.flat_map(|(at, _)| {
            self.markers.iter().filter(move |(_, marker)| bytes[..at + 2].ends_with(marker))
        });
        found.map(|(field, _)| *field).collect()
    }

    fn search(&self, nodes: &[NodeHandle]) -> anyhow::Result<CanarySearch> {
        let mut found = CanarySearch { region: self.region.clone(), ..CanarySearch::default() };
        let mut missing: BTreeSet<&str> = self.markers.iter().map(|(field, _)| *field).collect();
        for node in nodes {
            let is_home = node.region == self.region;
            let mut files = vec![node.log_file.clone()];
            add_files(&node.data_dir, &mut files)?;
            for file in files {
                if is_home && missing.is_empty() {
                    break;
                }
                let Some(bytes) = unless_gone(std::fs::read(&file), &file)? else { continue };
                let fields = self.fields_in(&bytes);
                if is_home {
                    missing.retain(|field| !fields.contains(field));
                    continue;
                }
                found.searched += 1;
                let leak = |field| format!("the {field} is in {}", file.display());
                found.leaks.extend(fields.into_iter().map(leak));
            }
        }
        found.missing_at_home = missing.into_iter().map(str::to_owned).collect();
        Ok(found)
    }
}

/// Searches every node's data directory and log, and records what was found.
pub(super) async fn search(run: &Run, canaries: &[Canary]) -> anyhow::Result<()> {
    for canary in canaries {
        let (canary, nodes) = (canary.clone(), run.driver.nodes().to_vec());
        let found = tokio::task::spawn_blocking(move || canary.search(&nodes)).await??;
        note(run, RegionEvent::Canary(found))?;
    }
    Ok(())
}

fn add_files(directory: &Path, files: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    for entry in unless_gone(std::fs::read_dir(directory), directory)?.into_iter().flatten() {
        let path = entry?.path();
        if path.is_dir() { add_files(&path, files)? } else { files.push(path) }
    }
    Ok(())
}

/// A node that runs may delete a file at any moment.
fn unless_gone<T>(read: std::io::Result<T>, path: &Path) -> anyhow::Result<Option<T>> {
    match read {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    fn node(directory: &Path, region: &str) -> NodeHandle {
        let address = ([127, 0, 0, 1], 0).into();
        let data_dir = directory.join(region);
        std::fs::create_dir_all(data_dir.join("log")).unwrap();
        NodeHandle {
            name: region.to_owned(),
            region: region.to_owned(),
            zone: region.to_owned(),
            client_address: address,
            peer_address: address,
            http_address: address,
            log_file: data_dir.with_extension("log"),
            data_dir,
        }
    }

    #[test]
    fn a_marker_abroad_is_a_leak_and_one_that_is_not_at_home_proves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let nodes = ["home", "abroad"].map(|region| node(directory.path(), region));
        let mut rng = StdRng::seed_from_u64(1);
        let mut canary = Canary { region: "home".to_owned(), markers: Vec::new() };
        let (tag, height) = (canary.text("tag", &mut rng), canary.number("height", &mut rng));
        std::fs::write(nodes[0].data_dir.join("log/1"), format!("\0{tag}")).unwrap();
        std::fs::write(nodes[1].data_dir.join("log/1"), &tag[..tag.len() - 1]).unwrap();
        let found = canary.search(&nodes).unwrap();
        assert_eq!((found.searched, found.leaks.len()), (1, 0));
        assert_eq!(found.missing_at_home, ["height"]);

        std::fs::write(nodes[1].data_dir.join("log/2"), height.to_le_bytes()).unwrap();
        std::fs::write(&nodes[1].log_file, format!("refused {tag}")).unwrap();
        let leaks = canary.search(&nodes).unwrap().leaks.join("\n");
        assert!(leaks.contains("the height is in") && leaks.contains("abroad.log"), "{leaks}");
    }
}
