//! Reads the commands of the manual's page on disaster recovery, and runs the steps that both
//! runbooks share.

use anchorhold_tests::wait::until;

use super::{CONFLICT, FAILED, word_after};
use crate::regions::terminal::Terminal;

const PAGE: &str = include_str!("../../../../docs/operate/disaster-recovery.md");

/// The page, as an administrator follows it at one surviving node.
pub(super) struct Runbook<'a> {
    pub(super) terminal: &'a Terminal,
    /// The client address that stands for `SURVIVOR`.
    pub(super) survivor: String,
}

/// A second API key of the account `my-app`.
pub(super) struct SpareKey {
    pub(super) id: String,
    secret: String,
}

impl SpareKey {
    pub(super) fn create(terminal: &Terminal) -> Self {
        let key = terminal.json("account key create my-app --name spare --role reader");
        let text = |name: &str| key[name].as_str().unwrap().to_owned();
        Self { id: text("key_id"), secret: text("api_key") }
    }
}

impl Runbook<'_> {
    /// All commands of a section, in order. Panics if the caller expects another number of them.
    pub(super) fn commands<const N: usize>(&self, heading: &str) -> [String; N] {
        let section = PAGE.split("\n## ").find(|it| it.lines().next() == Some(heading)).unwrap();
        let lines = section.lines().filter_map(|line| line.trim().strip_prefix("$ "));
        let commands = lines.map(|line| line.strip_prefix("anchorhold ").unwrap());
        let filled = commands.map(|command| command.replace("SURVIVOR", &self.survivor));
        filled.collect::<Vec<_>>().try_into().unwrap()
    }

    pub(super) fn has_anchors_of(&self, subject: &str) -> bool {
        let export =
            format!("export --no-feature-maps --creator {subject} --endpoint {}", self.survivor);
        !self.terminal.stdout(&export).is_empty()
    }

    /// Checks that the key works before the page's command, and not after it.
    pub(super) async fn revoke(&self, command: &str, key: &SpareKey) {
        let read = format!(
            "export --no-feature-maps --api-key {} --endpoint {}",
            key.secret, self.survivor
        );
        self.terminal.eventually(&read).await;
        self.terminal.stdout(&command.replace("KEY_ID", &key.id));
        self.terminal.fails(&read, FAILED, "CREDENTIAL_INVALID");
    }

    pub(super) async fn erase(&self, command: &str, subject: &str) {
        self.terminal.eventually(&command.replace("SUBJECT", subject)).await;
        assert!(!self.has_anchors_of(subject));
    }

    /// Follows "Salvage" at the node with this name, which runs with `--salvage`. The alias of the
    /// lost anchor `id` must be taken. Returns the export command.
    pub(super) async fn salvage(&self, old_node: &str, id: &str, alias: &str) -> String {
        let since = until("the advice of a fenced node", || async {
            let log = self.terminal.cluster().log(old_node).unwrap();
            word_after(&log, "--changed-since").map(str::to_owned).ok_or(log.clone())
        })
        .await;
        let address = self.terminal.state().node_mut(old_node).unwrap().client_address;
        let [export, import] = self.commands("Salvage");
        let export = export.replace("TIME", &since).replace("OLD_NODE", &address.to_string());
        self.terminal.eventually(&export).await;
        self.run_with_taken_alias(&import, id, alias);
        export
    }

    /// Runs an import or a restore that must report the alias of the anchor `id` as taken, and
    /// follows "An alias is taken" to get that anchor back.
    pub(super) fn run_with_taken_alias(&self, command: &str, id: &str, alias: &str) {
        let terminal = self.terminal;
        terminal.fails(command, CONFLICT, &format!("{id}: another anchor has its alias {alias:?}"));
        let [get, remove] = self.commands("An alias is taken").map(|it| it.replace("ALIAS", alias));
        assert!(!terminal.stdout(&get).contains(id));
        terminal.stdout(&remove);
        terminal.stdout(command);
        assert!(terminal.stdout(&get).contains(id));
    }
}
