//! Leaves open every invariant that a run should have tested and has not.
//!
//! It should have tested each one that its scenario names. `all` asks for those that its workloads,
//! faults and commands can test: the others are only shown as not tested.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::timeline::Story;
use super::{Invariant, promises, resources};
use crate::checker::Findings;
use crate::report::WorkloadSummary;
use crate::scenario::Scenario;

/// Call it after all checks.
pub(super) fn judge(
    asked: &BTreeSet<Invariant>,
    scenario_text: &str,
    story: &Story,
    workloads: &[WorkloadSummary],
    findings: &mut Findings,
) {
    let named = named(scenario_text);
    for invariant in asked.iter().copied() {
        let checked = findings.checked.get(&invariant).copied();
        let is_open = findings.open.iter().any(|(of, _)| *of == invariant);
        if 0 < checked.unwrap_or_default() + findings.count(invariant) || is_open {
            continue;
        }
        // A check that ran has left a count, even if it found nothing to look at.
        if checked.is_some() || is_testable(invariant, story, workloads) {
            findings.leave_open(invariant, || "it was asked for and nothing tested it".to_owned());
        } else if named.contains(&invariant) {
            let text = "the scenario names it and nothing tested it; add a workload, fault or \
                        command that does, remove the name, or write invariants = [\"all\"]";
            findings.leave_open(invariant, || text.to_owned());
        }
    }
}

fn is_testable(invariant: Invariant, story: &Story, workloads: &[WorkloadSummary]) -> bool {
    let is_tested = |workload: &WorkloadSummary| {
        let kind = workload.name.rsplit_once('-').map_or(workload.name.as_str(), |(kind, _)| kind);
        Invariant::tested_by(kind).contains(&invariant)
    };
    invariant.is_of_cluster()
        || (invariant == Invariant::PromisesKept && promises::is_testable(story))
        || (invariant == Invariant::ResourcesLevelOff
            && resources::is_testable(&story.resources, story.load_end_ns))
        || workloads.iter().any(is_tested)
}

/// The invariants that a scenario names one by one. `run.json` lists those of `all` too, so they are
/// read from the text, of which nothing else has to be valid in this release.
fn named(scenario_text: &str) -> Vec<Invariant> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Asked {
        invariants: Vec<String>,
        like: String,
    }
    let Asked { invariants, like } = toml::from_str(scenario_text).unwrap_or_default();
    match Scenario::shipped_text(&like) {
        Some(text) if invariants.is_empty() => named(text),
        Some(_) | None => invariants.iter().filter_map(|name| Invariant::named(name)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{CommandKind, Expectation, FaultKind};

    #[test]
    fn names_are_the_scenarios_own_or_those_of_the_one_that_it_is_like() {
        assert_eq!(named("invariants = ['all']"), []);
        assert_eq!(named("invariants = ['all', 'etags_kept']"), [Invariant::EtagsKept]);
        assert_eq!(named("like = 'calm'\ninvariants = ['all']"), []);
        assert_eq!(named("like = 'calm'"), Scenario::load("calm").unwrap().0.invariants);
        assert_eq!(named("like = 'reshape'"), []);
    }

    /// What a command tests.
    fn tested_by(command: &CommandKind) -> Vec<Invariant> {
        use Invariant as I;
        let tests = [
            (matches!(command, CommandKind::CheckFenced {}), vec![I::FencedNodesSilent]),
            (matches!(command, CommandKind::Salvage {}), vec![I::SalvageComplete]),
            (matches!(command, CommandKind::CheckAliases {}), vec![I::AliasesRepaired]),
            (matches!(command, CommandKind::SearchCanaries {}), vec![I::PinnedStaysHome]),
            (matches!(command, CommandKind::Upsert { .. }), vec![I::UpsertsLinearizable]),
            (
                matches!(command, CommandKind::Switchover { detach: false, .. }),
                vec![I::SwitchoverCopiesNothing],
            ),
            (
                matches!(command, CommandKind::Failover { .. } | CommandKind::Recover { .. }),
                vec![I::FailoverCompletes, I::EtagsKept],
            ),
            (
                matches!(command, CommandKind::Flood { .. }),
                vec![I::QuietAccountServed, I::RefusedWritesAbsent, I::NoElectionByLoad],
            ),
            (
                matches!(command, CommandKind::Finalize {}),
                vec![I::RollbackUntilFinalized, I::UpgradeKeepsServing],
            ),
            (
                matches!(command, CommandKind::Check(Expectation::LossRebuilt {})),
                vec![I::AcceptedLossRebuilt],
            ),
            (
                matches!(command, CommandKind::Check(Expectation::DeletesFreeSpace { .. })),
                vec![I::DeletesFreeSpace],
            ),
        ];
        tests.into_iter().filter(|(is_it, _)| *is_it).flat_map(|(_, tested)| tested).collect()
    }

    #[test]
    fn shipped_scenarios_name_only_what_they_test_even_without_their_optional_phases() {
        for name in Scenario::shipped() {
            let (mut scenario, text) = Scenario::load(name).unwrap();
            scenario.leave_out_hooks();
            let mut tested: Vec<Invariant> = scenario.commands().flat_map(tested_by).collect();
            tested.extend(scenario.workloads.iter().flat_map(|it| Invariant::tested_by(it.kind())));
            if scenario.kinds().contains(&FaultKind::PowerLoss) {
                tested.push(Invariant::PromisesKept);
            }
            for invariant in named(&text) {
                assert!(
                    invariant.is_of_cluster() || tested.contains(&invariant),
                    "{name}: {invariant}"
                );
            }
        }
    }
}
