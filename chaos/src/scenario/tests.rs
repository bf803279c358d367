use rand::SeedableRng as _;

use super::*;

const HEAD: &str = "name = \"s\"\nabout = \"t\"\ntopology = \"three-zones\"\n";

#[track_caller]
fn check_error(body: &str, place: &str, words: &str) {
    let error = Scenario::parse("s.toml", &format!("{HEAD}{body}")).expect_err("must be refused");
    let text = error.to_string();
    assert!(text.starts_with(&format!("s.toml:{place}: ")), "{text}");
    assert!(text.contains(words), "{text}");
}

#[test]
fn every_shipped_scenario_is_valid_and_named_as_its_file() {
    for name in Scenario::shipped() {
        let (scenario, _) = Scenario::load(name).unwrap_or_else(|error| panic!("{error:#}"));
        assert_eq!(scenario.name, name);
        assert!(!scenario.about.is_empty() && !scenario.workloads.is_empty(), "{name}");
        assert!(!scenario.invariants.is_empty(), "{name} asks for nothing");
    }
}

#[test]
fn every_scenario_file_is_shipped() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let files = std::fs::read_dir(directory).unwrap();
    let files = files.map(|entry| entry.unwrap().path());
    let mut names: Vec<String> =
        files.map(|path| path.file_stem().unwrap().to_string_lossy().into_owned()).collect();
    names.sort_unstable();
    let mut shipped: Vec<&str> = Scenario::shipped().collect();
    shipped.sort_unstable();
    assert_eq!(names, shipped);
}

#[test]
fn one_scenario_hits_every_row_of_the_catalogue() {
    let (scenario, _) = Scenario::load("catalogue").unwrap();
    let faults = scenario.phases.iter().flat_map(|phase| &phase.faults);
    let hit = coverage(faults.map(|fault| fault.kind.row().name));
    let missed: Vec<_> = hit.into_iter().filter(|(_, count)| *count == 0).collect();
    assert_eq!(missed, []);
}

#[test]
fn shards_split_merge_and_move_during_every_fault_of_the_catalogue() {
    let phases = |name| Scenario::load(name).unwrap().0.phases;
    let (still, moving) = (phases("catalogue"), phases("catalogue-moves"));
    assert_eq!(still.len(), moving.len());
    for (still, moving) in still.iter().zip(&moving) {
        assert!(still.reshape.split_every.and(still.reshape.merge_every).is_some());
        assert_eq!((&still.name, &still.faults), (&moving.name, &moving.faults));
        let usual = Reshape { move_every: None, ..moving.reshape };
        assert!(moving.reshape.move_every.is_some() && usual == still.reshape);
    }
}

#[test]
fn a_scenario_takes_from_another_one_what_it_does_not_say() {
    let text = format!("{HEAD}like = \"calm\"\nsplit_every_s = 2\n[[workload]]\nkind = \"list\"\n");
    let scenario = Scenario::parse("s.toml", &text).unwrap_or_else(|error| panic!("{error}"));
    let (calm, _) = Scenario::load("calm").unwrap();
    assert_eq!((scenario.name.as_str(), scenario.workloads.len()), ("s", 1));
    assert_eq!(scenario.invariants, calm.invariants);
    assert_eq!(scenario.phases[0].faults, calm.phases[0].faults);
    assert_eq!(scenario.phases[0].reshape.split_every, Some(Duration::from_secs(2)));
    check_error("like = \"clam\"\n", "4:8", "write one of");
    check_error("like = \"region-loss\"\n", "4:8", "no region \"south\"");
}

#[test]
fn a_scenario_says_what_it_says() {
    let text = format!(
        "{HEAD}rounds = 3\ninvariants = [\"nothing_lost\"]\n\
         [[workload]]\nkind = \"set\"\nclients = 2\n\
         [[phase]]\nname = \"lose\"\nfor_s = 9\nwait = [\"healthy\"]\nwait_max_s = 5\n\
         fault = [{{ kind = \"slow\", target = \"zone=turn\", after_s = 1, for_s = 2.5, delay_ms = 7 }}]\n\
         [budgets]\nwrite_gap_ms_max = 3000\n"
    );
    let scenario = Scenario::parse("s.toml", &text).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!((scenario.rounds, scenario.workloads.len()), (3, 1));
    assert_eq!(scenario.budgets["write_gap_ms_max"], 3_000.0);
    let phase = &scenario.phases[0];
    assert_eq!((phase.waits.as_slice(), phase.wait_max.as_secs()), (&[Wait::Healthy][..], 5));
    let fault = &phase.faults[0];
    assert_eq!(fault.kind, FaultKind::Slow);
    assert_eq!(fault.target, Selector::Zone(Pick::Turn));
    assert_eq!((fault.after.as_millis(), fault.lasts.unwrap().as_millis()), (1_000, 2_500));
    assert_eq!((fault.settings.delay_ms, fault.settings.loss), (7.0, 0.05));
}

#[test]
fn a_log_is_torn_only_on_nodes_that_hold_back_what_is_not_synced() {
    let needs_hooks = |file: &str| {
        let fault = format!("{{ kind = \"torn_tail\", file = \"{file}\" }}");
        let phase = format!("[[phase]]\nname = \"p\"\nfor_s = 9\nfault = [{fault}]\n");
        let scenario = Scenario::parse("s.toml", &format!("{HEAD}{phase}")).unwrap();
        assert_eq!(scenario.phases[0].faults[0].loses_unsynced(), scenario.needs_hooks());
        scenario.needs_hooks()
    };
    assert_eq!(["log", "state", "snapshot"].map(needs_hooks), [true, false, false]);
}

#[test]
fn a_region_is_lost_as_a_whole() {
    let (scenario, _) = Scenario::load("region-loss").unwrap();
    let view = View { places: scenario.places(), ..View::default() };
    let mut hit = BTreeMap::new();
    for fault in scenario.phases.iter().flat_map(|phase| &phase.faults) {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        hit.insert(fault.target.to_string(), fault.target.resolve(&view, &mut rng).join(" "));
    }
    let expected =
        [("all", "a1 b1 c1 d1 e1 f1"), ("region=north", "a1 b1 c1"), ("region=south", "d1 e1 f1")];
    assert_eq!(hit, expected.map(|(target, nodes)| (target.to_owned(), nodes.to_owned())).into());
}

#[test]
fn a_latency_that_cannot_be_is_pointed_at_in_the_topology() {
    let directory = tempfile::tempdir().unwrap();
    let topology = "name = \"t\"\n[[region]]\nname = \"r\"\nzone = [{ name = \"a\", nodes = 1 }]\n\
        [latency]\nzone_ms = -1\n";
    std::fs::write(directory.path().join("far.toml"), topology).unwrap();
    let file = directory.path().join("s.toml").display().to_string();
    let text = HEAD.replace("three-zones", "far.toml");
    let error = Scenario::parse(&file, &text).unwrap_err().to_string();
    assert!(error.starts_with(&format!("{file}:3:12: ")), "{error}");
    assert!(error.contains("far.toml:6:11: zone_ms is -1"), "{error}");
}

#[test]
fn mistakes_are_pointed_at_with_what_is_allowed() {
    check_error("rouns = 3\n", "4:1", "unknown field `rouns`");
    check_error("", "1:8", "add a [[phase]]");
    let phase = "[[phase]]\nname = \"p\"\nfor_s = 9\n";
    check_error(&format!("{phase}wait = [\"sun\"]\n"), "7:9", "healthy, leaders or writes");
    let fault = |inner: &str| format!("{phase}fault = [{{ {inner} }}]\n");
    check_error(&fault("kind = \"kil\""), "7:19", "write kill, power_loss");
    check_error(&fault("kind = \"kill\", target = \"zone=x\""), "7:36", "has a, b, c");
    check_error(&fault("kind = \"kill\", target = \"region=x\""), "7:36", "no region \"x\"");
    check_error(&fault("kind = \"kill\", loss = 1"), "7:27", "no `loss`: write kind, target");
    check_error(&fault("kind = \"lossy\", loss = 7"), "7:28", "a share from 0 to 1");
    check_error(&fault("kind = \"kill\", after_s = 8, for_s = 2"), "7:19", "at most 9");
    check_error(&fault("kind = \"kill\", after_s = -1"), "7:37", "seconds from 0");
    check_error(
        &fault("kind = \"bit_flip\", file = \"tree\""),
        "7:31",
        "\"log\", \"snapshot\" or \"state\"",
    );
    check_error(&fault("kind = \"torn_tail\", count = 9"), "7:32", "drop `count`");
}

#[test]
fn workloads_invariants_and_budgets_are_pointed_at_too() {
    let phase = "[[phase]]\nname = \"p\"\nfor_s = 9\n";
    check_error(&format!("invariants = [\"luck\"]\n{phase}"), "4:15", "nothing_lost");
    check_error(&format!("{phase}[budgets]\nluck_ms_max = 1\n"), "8:1", "write_gap_ms");
    check_error(
        &format!("{phase}[[workload]]\nkind = \"set\"\nkeys = 2\n"),
        "9:1",
        "unknown field `keys`",
    );
    check_error(&format!("{phase}[[workload]]\nkind = \"set\"\nclients = 0\n"), "9:1", "clients");
}

#[test]
fn a_swarm_is_drawn_into_faults_of_its_phase() {
    let (scenario, _) = Scenario::load("swarm").unwrap();
    let phase = scenario.phases.iter().find(|phase| phase.swarm.is_some()).unwrap();
    let faults = scenario.faults(phase, 0, 1);
    assert!(3 < faults.len());
    let mut swarms = scenario.phases.iter().filter_map(|phase| phase.swarm.as_ref());
    assert!(swarms.all(|swarm| swarm.kinds.contains(&FaultKind::DiskFull)));
    assert_eq!(faults, scenario.faults(phase, 0, 1));
    assert_ne!(faults, scenario.faults(phase, 1, 1), "each round draws anew");
    assert!(faults.iter().all(|fault| fault.after + fault.lasts.unwrap() <= phase.lasts));
}

#[test]
fn a_run_is_read_again_without_its_topology_s_file_and_takes_its_time() {
    let body = "[[phase]]\nname = \"p\"\nfor_s = 1\n";
    let text = format!(
        "name = \"s\"\nabout = \"t\"\ntopology = \"gone.toml\"\nrounds = 2\ntimeout_s = 100\n{body}"
    );
    assert!(Scenario::parse("/nowhere/s.toml", &text).is_err());
    let (_, topology) = super::topology_text("one-node", Path::new("")).unwrap();
    let mut scenario = Scenario::parse_with_topology("s.toml", &text, &topology).unwrap();
    assert_eq!(scenario.topology.nodes().len(), 1);
    scenario.set_rounds(20);
    assert_eq!((scenario.rounds, scenario.timeout), (20, Duration::from_secs(1_000)));
    scenario.set_rounds(1);
    assert_eq!((scenario.rounds, scenario.timeout), (1, Duration::from_secs(1_000)));
}

#[test]
fn scenarios_of_power_cuts_ask_for_promises() {
    for name in ["lights-out", "zone-loss", "all-zones-power-loss", "catalogue"] {
        let (scenario, _) = Scenario::load(name).unwrap();
        assert!(scenario.invariants.contains(&crate::judge::Invariant::PromisesKept), "{name}");
    }
}

#[test]
fn a_phase_gives_commands_and_waits_for_regions() {
    let text = "name = \"s\"\nabout = \"t\"\ntopology = \"two-regions\"\n\
        [[workload]]\nkind = \"set\"\n[[workload]]\nkind = \"set\"\nregion = \"south\"\n\
        [[phase]]\nname = \"p\"\nfor_s = 1\nwait = [\"writes\", \"north served by south\"]\n\
        command = [{ kind = \"failover\", region = \"north\", after_s = 2 }, { kind = \"rejoin\" }]\n";
    let scenario = Scenario::parse("s.toml", text).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(scenario.workload_regions, [(1, "south".to_owned())].into());
    let phase = &scenario.phases[0];
    let commands = phase.commands.iter().map(|it| (it.kind.to_string(), it.after.as_secs()));
    let expected = [("failover north".to_owned(), 2), ("rejoin".to_owned(), 0)];
    assert_eq!(commands.collect::<Vec<_>>(), expected);
    let waits: Vec<String> = phase.conditions().map(|it| it.to_string()).collect();
    assert_eq!(waits, ["north served by south", "Writes"]);
    let expiring = Scenario::parse("s.toml", &text.replace("\"set\"", "\"expiry\""));
    assert!(expiring.unwrap_err().problem.contains("across a failover"));
}

#[test]
fn mistakes_in_commands_and_regions_are_pointed_at() {
    let phase = "[[phase]]\nname = \"p\"\nfor_s = 9\n";
    let command = |inner: &str| format!("{phase}command = [{{ {inner} }}]\n");
    check_error(&command("kind = \"pim\""), "7:12", "expected one of `pin`, `pair`");
    check_error(&command("kind = \"pin\""), "7:12", "missing field `region`");
    check_error(&command("kind = \"pin\", region = \"x\""), "7:12", "no region \"x\"");
    check_error(&command("kind = \"rejoin\", to = 1"), "7:31", "unknown field `to`");
    check_error(&command("kind = \"rejoin\", after_s = -1"), "7:31", "seconds from 0");
    check_error(&command("kind = \"wait\", until = \"sun\""), "7:12", "in_sync, spread");
    check_error(&format!("{phase}wait = [\"x served by y\"]\n"), "7:9", "no region \"x\"");
    let workload = format!("{phase}[[workload]]\nkind = \"set\"\nregion = \"x\"\n");
    check_error(&workload, "9:1", "no region \"x\"");
}

#[test]
fn a_flood_has_bounds() {
    for (settings, words) in [
        ("writers = 0, for_s = 1", "writers must be at least 1"),
        ("writers = 1001, batch = 1000, for_s = 1", "writers is 1,001; it must be at most 1,000"),
    ] {
        let command = format!("command = [{{ kind = \"flood\", {settings} }}]");
        check_error(&format!("[[phase]]\nname = \"p\"\nfor_s = 1\n{command}\n"), "7:30", words);
    }
}

#[test]
fn zones_and_regions_are_lost_without_hooks_too() {
    for name in Scenario::shipped() {
        let (mut scenario, _) = Scenario::load(name).unwrap();
        if name == "zone-loss" || 1 < scenario.topology.regions.len() {
            assert!(!scenario.needs_hooks(), "{name}");
            let left_out = scenario.leave_out_hooks();
            assert!(!scenario.phases.iter().any(Phase::needs_hooks), "{name}");
            assert!(name != "zone-loss" || left_out == ["power"], "{left_out:?}");
        }
    }
    assert!(Scenario::load("lights-out").unwrap().0.needs_hooks());
}

#[test]
fn mistakes_in_checks_are_pointed_at() {
    for (settings, words) in [
        ("that = \"writes_succeed\", at = []", "at least one node"),
        ("that = \"drain_waits\", node = \"x\"", "no node \"x\""),
        ("that = \"pair_catches_up\", region = \"x\", map_bytes = 0", "at least 1"),
    ] {
        let command = format!("command = [{{ kind = \"check\", {settings} }}]");
        check_error(&format!("[[phase]]\nname = \"p\"\nfor_s = 1\n{command}\n"), "7:12", words);
    }
}

#[test]
fn a_tmpfs_that_is_missing_or_cannot_be_used_is_refused() {
    let (_, text) = Scenario::load("full-tmpfs").unwrap();
    let size = "tmpfs_bytes = 750_000_000";
    let wipe =
        "[[phase]]\nname = \"p\"\nfor_s = 1\nfault = [{ kind = \"wipe\", target = \"node=b1\" }]";
    for (text, words) in [
        (text.replace(size, ""), "needs tmpfs_bytes"),
        (text.replace(size, "tmpfs_bytes = 0"), "must be from 50000000"),
        (format!("{text}{wipe}"), "change a node's files"),
    ] {
        let problem = Scenario::parse("s.toml", &text).unwrap_err().problem;
        assert!(problem.contains(words), "{problem}");
    }
}

#[test]
fn the_soak_has_erasures_and_links_that_half_work_also_without_hooks() {
    let (mut soak, _) = Scenario::load("soak").unwrap();
    assert_eq!(soak.leave_out_hooks(), ["disks-and-clocks"]);
    assert!(!soak.needs_hooks());
    assert!(soak.commands().any(|kind| matches!(kind, CommandKind::EraseUser { .. })));
    assert!(soak.commands().any(|kind| matches!(kind, CommandKind::Upsert { .. })));
    let (spared, mut drawn) = (soak.spared_node().unwrap(), Vec::new());
    for phase in &soak.phases {
        drawn.extend((0..40).flat_map(|round| soak.faults(phase, round, 1)));
    }
    assert!(drawn.iter().all(|fault| fault.target.named_node() != Some(spared.as_str())));
    for kind in swarm::ONLY_IF_NAMED.iter().filter(|kind| **kind != FaultKind::CrashAt) {
        assert!(drawn.iter().any(|fault| fault.kind == *kind), "{kind:?}");
    }
}
