use super::*;
use crate::fault::{Loss, NodeFault, WayFault};

/// A small scenario, and lines that a test adds to its end.
fn small(more: &str) -> String {
    let text = r#"
        name = "small"
        about = "as little as can be"
        topology = "three-dc"
        sim = "5s"
        heal = "10s"
        [[table]]
        name = "t"
        [workload]
        clients = 1
        keys = 1
        pause = "10ms"
        deadline = "1s"
        mix = { get = 1 }
    "#;
    format!("{text}{more}")
}

fn refused(text: &str) -> String {
    Scenario::parse(text).unwrap_err().to_string()
}

#[test]
fn every_shipped_scenario_can_be_read_and_written() {
    for name in names() {
        let scenario = named(name).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(scenario.name, name, "a scenario has the name of its file");
        let written = scenario.to_toml().unwrap();
        assert_eq!(Scenario::parse(&written).unwrap(), scenario, "{written}");
    }
}

#[test]
fn the_shipped_scenarios_are_the_files_of_the_folder() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
    let stem = |name: String| name.strip_suffix(".toml").map(str::to_owned);
    let files = entries.map(|name| stem(name.into_string().unwrap()));
    let mut files: Vec<_> = files.map(|stem| stem.expect("a scenario")).collect();
    files.sort();
    assert_eq!(files, names().collect::<Vec<_>>());
}

#[test]
fn the_scenarios_for_users_exist() {
    for name in library::FOR_USERS {
        assert!(source(name).is_ok(), "{name}");
    }
}

#[test]
fn an_unknown_name_is_refused_with_the_known_ones() {
    let refused = named("clam").unwrap_err().to_string();
    assert!(refused.contains("no scenario `clam`") && refused.contains("calm"), "{refused}");
}

#[test]
fn unknown_keys_are_refused_everywhere() {
    Scenario::parse(&small("")).unwrap();
    for (more, key) in [
        ("retries = 3", "retries"),
        ("[sync]\npolicy = \"every\"\ninterval = \"1s\"\nwrites = 1\nbytes = 3", "bytes"),
        ("[sync]\npolicy = \"always\"\nwrites = 1", "writes"),
        ("[node]\nhint_widow = \"1s\"", "hint_widow"),
        ("[expect]\nexcused = 1", "excused"),
        ("[nemesis]\nfaults = 1\nsound = \"1s\"", "sound"),
        ("[[table]]\nname = \"u\"\nttl = \"1s\"", "ttl"),
        ("[[fault]]\nat = \"1s\"\nnode = \"us-1\"\nkind = \"kill\"\nloses = \"torn\"", "loses"),
        ("[[fault]]\nat = \"1s\"\nnode = \"us-1\"\nkind = \"crash\"\nlose = \"torn\"", "lose"),
        ("[[fault]]\nat = \"1s\"\nfrom = \"us\"\nto = \"*\"\nkind = \"cut\"\nwhy = 1", "why"),
    ] {
        let refused = refused(&small(more));
        assert!(refused.contains("unknown field") && refused.contains(key), "{more}: {refused}");
    }
    let refused = refused(&small("[workload.writes]\nSOME = 1"));
    assert!(refused.contains("unknown variant"), "{refused}");
}

#[test]
fn values_that_cannot_be_are_refused_by_name() {
    let line = |rest: &str| small(&format!("[[fault]]\n{rest}"));
    for (text, key) in [
        (line("at = \"6s\"\nnode = \"us-1\"\nkind = \"kill\""), "fault.at"),
        (line("at = \"1s\"\nnode = \"mars-1\"\nkind = \"kill\""), "fault.node"),
        (line("at = \"1s\"\nkind = \"kill\""), "fault.node"),
        (line("at = \"1s\"\nnode = \"us-1\"\nkind = \"cut\""), "fault.from"),
        (line("at = \"1s\"\nnode = \"us-1\"\nto = \"us\"\nkind = \"kill\""), "from, to"),
        (line("at = \"1s\"\nfrom = \"us\"\nto = \"us-2\"\nkind = \"cut\""), "fault.to"),
        (line("at = \"1s\"\nnode = \"*/#4\"\nkind = \"kill\""), "fault.node"),
        (line("at = \"1s\"\nnode = \"us-1\"\ntimes = 3\nkind = \"kill\""), "fault.every"),
        (line("at = \"1s\"\nnode = \"us-1\"\nkind = \"explode\""), "explode"),
        (small("[nemesis]\nfaults = 1\nkinds = [\"explode\"]"), "nemesis.kinds"),
        (small("[nemesis]\nfaults = 1\nlongest = \"6s\""), "nemesis.shortest"),
        (small("[[table]]\nname = \"t\""), "table.name"),
        (small("").replace("get = 1", "get = 0"), "workload.mix"),
        (small("reads = { ANY = 1 }"), "workload.reads"),
        (small("writes = { SERIAL = 1 }"), "workload.writes"),
        (small("").replace("three-dc", "four-dc"), "four-dc"),
        (small("").replace("sim = \"5s\"", "sim = \"0s\""), "`sim`"),
    ] {
        let refused = refused(&text);
        assert!(refused.contains(key), "{key}: {refused}");
    }
    let long = format!("{}#{}", small(""), "x".repeat(Scenario::MAX_BYTES));
    assert!(matches!(Scenario::parse(&long), Err(ScenarioError::TooLong { .. })));
}

#[test]
fn every_kind_of_fault_reads_back_as_it_was_written() {
    let kinds = [
        "crash\"\nloses = \"torn",
        "kill",
        "crash-at-sync\"\nafter = true\nnth = 2\nx=\"",
        "stop",
        "leave",
        "remove",
        "join",
        "fewer-replicas",
        "pause",
        "hand-over",
        "split",
        "lose-row",
        "stall-disk",
        "cut-clients",
        "wipe\"\npart = \"both",
        "restore\"\npart = \"metadata",
    ];
    let more = [
        ("rot", "bits = 3"),
        ("truncate", "file = \"wal\""),
        ("full-disk", "bytes_left = 100"),
        ("slow-disk", "by = \"2s\""),
        ("clock-step", "by_ms = -50000\nreturns = true"),
        ("clock-drift", "ppm = -200"),
        ("crash-at-sync", "nth = 2\nafter = true"),
    ];
    let mut lines: Vec<_> = kinds
        .iter()
        .filter(|kind| !kind.contains("x="))
        .map(|kind| format!("node = \"#1/#2\"\nkind = \"{kind}\""))
        .collect();
    lines.extend(more.map(|(kind, rest)| format!("node = \"us\"\nkind = \"{kind}\"\n{rest}")));
    let ways = [
        ("cut", ""),
        ("reset", ""),
        ("slow", "by = \"400ms\"\njitter = \"300ms\""),
        ("lossy", "ppm = 50000"),
        ("bottleneck", "bytes_per_second = 1000"),
        ("narrow", "bytes_per_second = 1000"),
        ("datagrams", "lost_ppm = 1\ndoubled_ppm = 2\nlate_ppm = 3\nlate_by = \"1s\""),
    ];
    lines.extend(
        ways.map(|(kind, rest)| format!("from = \"#1\"\nto = \"*\"\nkind = \"{kind}\"\n{rest}")),
    );
    let text: String = lines
        .iter()
        .map(|line| format!("[[fault]]\nat = \"1s\"\nfor = \"2s\"\n{line}\n"))
        .collect();
    let scenario = Scenario::parse(&small(&text)).unwrap();
    let known: BTreeSet<_> = FaultKind::names().collect();
    let read: BTreeSet<_> = scenario.faults.iter().map(|line| line.kind.name()).collect();
    assert_eq!(read, known);
    let written = scenario.to_toml().unwrap();
    assert_eq!(Scenario::parse(&written).unwrap(), scenario, "{written}");
    let torn = FaultKind::Node(NodeFault::Crash { loses: Loss::Torn });
    assert_eq!(scenario.faults[0].kind, torn);
    let slow = WayFault::Slow { by: Micros::from_millis(400), jitter: Micros::from_millis(300) };
    assert!(scenario.faults.iter().any(|line| line.kind == FaultKind::Ways(slow.clone())));
}

#[test]
fn every_experiment_can_run_on_local_processes() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("experiments");
    assert_eq!(std::fs::read_dir(folder).unwrap().count(), experiments().len());
    for name in experiments() {
        let scenario = Scenario::parse_for(source(name).unwrap(), &Mode::Local, None).unwrap();
        assert_eq!(scenario.name, name);
        assert_eq!(scenario.command_mix(), scenario.workload.mix, "{name}");
    }
}

#[test]
fn a_mistake_is_reported_with_its_line() {
    let good = "[[fault]]\nat = \"1s\"\nnode = \"us-1\"\nkind = \"kill\"\n";
    let expecting = |it| small(&format!("[expect]\nthat = [\n'converges within 1s',\n'{it}',\n]"));
    for (text, culprit) in [
        (small(&format!("{good}{}", good.replace("us-1", "us-9"))), "us-9"),
        (small(&format!("{good}{}", good.replace("kill", "lose-row"))), "lose-row"),
        (small(&format!("{good}{}", good.replace("kill", "kil"))), "\"kil\""),
        (small(&format!("{good}why = 1\n{good}")), "why"),
        (small(&format!("{}part = 'all'", good.replace("kill", "wipe"))), "part"),
        (small(&format!("{}bits = -1", good.replace("kill", "rot"))), "bits"),
        (expecting("QUORUM stays 99% available in mars"), "mars"),
        (expecting("ALL p99 stays under 1s in eu"), "ALL"),
        (expecting("SERIAL stays 99% available"), "SERIAL"),
        (small("[expect]\nviolation = 'hints'"), "hints"),
        (format!("\ninvariants = ['deletes']{}", small("")), "deletes"),
        (small("").replace("clients = 1", "clients = 0"), "clients"),
        (small("[[table]]\nname = \"Not valid\""), "Not valid"),
        (small("hop_percent = 101"), "101"),
        (small("[nemesis]\nfaults = 1\nkinds = [\"crash\"]"), "crash"),
        (small("").replace("\"5s\"", "\"0s\""), "sim = "),
    ] {
        let mistake = Scenario::parse_for(&text, &Mode::Local, None).unwrap_err();
        let line = text.lines().position(|line| line.contains(culprit)).unwrap() + 1;
        assert_eq!(mistake.line, Some(line), "{mistake}");
    }
}

#[test]
fn an_unknown_node_is_refused_with_the_known_ones() {
    let refused = refused(&small("[[fault]]\nat = '1s'\nnode = 'us-9'\nkind = 'kill'"));
    assert!(refused.contains("allowed: a node (us-1, us-2, us-3, eu-1"), "{refused}");
}

#[test]
fn a_given_topology_replaces_that_of_the_file() {
    let shape = Shape::named("three-node").unwrap();
    for text in [String::new(), small(""), small("").replace("three-dc", "missing.toml")] {
        let scenario = Scenario::parse_for(&text, &Mode::Local, Some(shape.clone())).unwrap();
        assert_eq!(scenario.shape, shape);
    }
}

#[test]
fn a_topology_file_is_relative_to_the_scenario() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../dc-topology/mine.toml");
    let parse = |text: &str| Scenario::parse_file(text, &file, &Mode::Local, None);
    let scenario = parse("topology = 'shapes/five-dc.toml'").unwrap();
    assert_eq!((&*scenario.name, scenario.shape), ("mine", Shape::named("five-dc").unwrap()));
    for (text, error) in [
        ("\ntopology = 'missing.toml'", "line 2: cannot read topology file"),
        ("topology = 'Cargo.toml'", "line 1: invalid topology file"),
        ("topology = 'four-dc'", "line 1: unknown topology `four-dc`"),
        ("topology = 3", "expected a string"),
        ("shape = 'five-dc'", "`shape`"),
    ] {
        let mistake = parse(text).unwrap_err().to_string();
        assert!(mistake.contains(error), "{mistake}");
    }
}

#[test]
fn the_default_duration_outlasts_the_faults() {
    let sim = |text: &str| Scenario::parse(text).unwrap().sim.to_string();
    let fault = "[[fault]]\nkind = 'stop'\nnode = 'us'\nat = '10s'\nfor = '20s'\n";
    assert_eq!(sim(""), "20s");
    assert_eq!(sim(fault), "35s");
    assert_eq!(sim(&format!("{fault}stagger = '3s'\ntimes = 2\nevery = '30s'")), "71s");
    assert_eq!(sim(&format!("sim = '12s'\n{fault}")), "12s");
}

#[test]
fn the_default_mix_fits_every_table() {
    let tables = "table = [{ name = 'a' }, { name = 'b', sort_key = true }, \
        { name = 'c', index = true }, { name = 'd', merge.function = 'union-json' }, \
        { name = 'e', merges = true }, { name = 'f', policy = 'typed', default_ttl = '9s' }]";
    for text in ["", "workload.keys = 1", tables] {
        let Scenario { tables, workload, .. } = Scenario::parse(text).unwrap();
        for table in &tables {
            assert!(workload.mix.keys().any(|kind| table.fits(*kind)), "{table:?}");
        }
    }
    assert!(refused("workload.mix = {}").contains("workload.mix"));
}

#[test]
fn a_partition_is_a_cut() {
    let text = "fault = [{ kind = 'cut', from = 'us', to = '*', at = '1s' }]\n\
        nemesis = { faults = 1, kinds = ['cut'] }";
    let cut = Scenario::parse(text).unwrap();
    assert_eq!(Scenario::parse(&text.replace("cut", "partition")).unwrap(), cut);
}

#[test]
fn a_nemesis_draws_only_what_its_mode_can_inject() {
    let mode = Mode::External(["kill", "remove"].map(str::to_owned).into());
    let scenario = Scenario::parse_for(&small("[nemesis]\nfaults = 5"), &mode, None).unwrap();
    assert_eq!(scenario.nemesis.unwrap().kinds, ["kill".to_owned()].into());
}

#[test]
fn a_staggered_fault_visits_the_nodes_of_a_rack_in_turn() {
    let line = "[[fault]]\nat = \"1s\"\nstagger = \"1s\"\nnode = \"*/@b\"\nkind = \"stop\"";
    let scenario = Scenario::parse(&small(line)).unwrap();
    let schedule = crate::schedule::Schedule::drawn(&scenario, 1).unwrap();
    let topology = scenario.shape.topology();
    let faults =
        schedule.planned().iter().map(|it| format!("{} {}", it.at, it.fault.text(topology)));
    assert_eq!(faults.collect::<Vec<_>>(), ["1s us-2 stop", "2s eu-2 stop", "3s ap-2 stop"]);
}
