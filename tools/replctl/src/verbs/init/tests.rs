//! Tests of the config, the error messages and the next steps that `init` produces.

use std::path::Path;

use repl_cluster::config::Config;
use repl_testing::assert_contains;

use super::*;

fn host(name: &str) -> Host {
    Host {
        name: name.to_owned(),
        addresses: vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()],
        memory_bytes: None,
    }
}

fn args(nodes: &[&str], volumes: &[&str]) -> InitArgs {
    let owned = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect();
    InitArgs {
        node: owned(nodes),
        volume: owned(volumes),
        ..InitArgs::default()
    }
}

fn three(volumes: &[&str]) -> InitArgs {
    args(
        &["pbx-a=10.0.0.1", "pbx-b=10.0.0.2:7790", "pbx-c=[10.0.0.3]"],
        volumes,
    )
}

fn config(args: &InitArgs) -> (Config, Plan) {
    let plan = Plan::new(args, &host("pbx-a")).unwrap();
    let config = Config::parse(Path::new(DEFAULT_FILE), &plan.text()).unwrap();
    (config, plan)
}

#[track_caller]
fn refused(args: &InitArgs, host: &Host, words: &[&str]) {
    let text = Plan::new(args, host).unwrap_err().to_string();
    assert_contains(&text, words);
}

#[test]
fn data_nodes_on_a_network_serve_nbd_over_tcp() {
    let listens = |args: &InitArgs| -> Vec<_> {
        let nodes = config(args).0.nodes.into_iter();
        nodes.map(|n| n.nbd_listen.map(|a| a.to_string())).collect()
    };
    let mut network = args(&["pbx-a=10.0.0.1", "pbx-b=10.0.0.2:65000"], &["data=1g"]);
    network.witness.push("pbx-c=10.0.0.3".to_owned());
    let expected = [Some("10.0.0.1:10809"), Some("10.0.0.2:61980"), None];
    assert_eq!(listens(&network), expected.map(|a| a.map(str::to_owned)));
    let trial = args(&["a=127.0.0.1:7789", "b=127.0.0.1:7790"], &["data=1g"]);
    assert_eq!(listens(&trial), [None, None]);
}

#[test]
fn the_arguments_appear_in_the_config() {
    let (config, plan) = config(&three(&["data=32GiB", "db=8g"]));
    assert_eq!((config.resource.as_str(), plan.me()), ("pbx", "pbx-a"));
    let addresses: Vec<_> = config.nodes.iter().map(|n| n.address.to_string()).collect();
    assert_eq!(
        addresses,
        ["10.0.0.1:7789", "10.0.0.2:7790", "10.0.0.3:7789"]
    );
    assert_eq!(config.volumes[1].size_bytes, 8 << 30);
    assert_eq!(config.journal.size_bytes, 1 << 30);
    assert!(!config.tls.insecure && plan.text().contains("are encrypted with the secret"));
    assert_eq!(
        config.nodes[2].data_dir,
        Path::new("/var/lib/replicator/pbx")
    );
}

#[test]
fn witnesses_ipv6_addresses_and_small_volumes_are_accepted() {
    let mut typed = args(&["pbx-a=fd00::1", "pbx-b=[fd00::2]:7790"], &["data=64MiB"]);
    typed.witness = vec!["w=fd00::3".to_owned()];
    let (config, _) = config(&typed);
    assert_eq!(config.nodes[0].address.to_string(), "[fd00::1]:7789");
    assert_eq!(config.nodes[1].address.to_string(), "[fd00::2]:7790");
    assert_eq!(
        config.nodes[2].role,
        repl_cluster::config::NodeRole::Witness
    );
    assert_eq!(config.journal.size_bytes, 64 << 20);
}

#[test]
fn an_invalid_argument_is_refused_with_a_correction() {
    let a = host("pbx-a");
    for (second, words) in [
        ("pbx-b", &["pbx-b has no address", "pbx-b=10.0.0.1"][..]),
        ("10.0.0.2", &["has no name", "NAME=10.0.0.2"]),
        ("10.0.0.2=pbx-b", &["use pbx-b=10.0.0.2"]),
        (
            "pbx-b=pbx-b.example",
            &["\"pbx-b.example\" is not an IP address", "getent hosts"],
        ),
        ("pbx-b=10.0.0.2/24", &["use 10.0.0.2, without /24"]),
        ("pbx-b=10.0.0.2:port", &["is not an IP address"]),
        ("pbx-b=fd00::2:7789", &["[fd00::2]:7789", "[fd00::2:7789]"]),
        ("pbx-b=fe80::2", &["link-local"]),
        ("pbx-b=127.0.1.1", &["cannot reach a loopback address"]),
        (
            "pbx-b=10.0.0.1:7790",
            &["pbx-a and pbx-b have the same address, 10.0.0.1"],
        ),
    ] {
        refused(&args(&["pbx-a=10.0.0.1", second], &["data=1G"]), &a, words);
    }
    for (volume, words) in [
        ("data", &["data has no size", "data=32GiB"][..]),
        ("32GiB", &["has no name", "data=32GiB"]),
        ("data=32GB", &["data=32GB", "\"32GiB\""]),
        (
            "data=/dev/no-such-device",
            &["data=/dev/no-such-device", "create the device"],
        ),
        (
            "data=/dev/null",
            &["/dev/null is not a block device", "give a size"],
        ),
    ] {
        refused(&three(&[volume]), &a, words);
    }
}

#[test]
fn missing_arguments_are_reported_with_a_command_to_complete() {
    let a = host("pbx-a");
    let complete = "replctl init pbx --node pbx-a=10.0.0.1 --node NAME=ADDRESS --node NAME=ADDRESS --volume data=32GiB";
    refused(&args(&[], &[]), &a, &["no hosts are given", complete]);
    refused(
        &args(&["pbx-a=10.0.0.1"], &[]),
        &a,
        &["at least two hosts", complete],
    );
    refused(
        &three(&[]),
        &a,
        &["no volume is given", "--node pbx-b=10.0.0.2:7790"],
    );
}

#[test]
fn this_host_is_one_of_the_nodes_by_name_and_address() {
    let typed = three(&["data=1G"]);
    refused(&typed, &host("mars"), &["named mars", "use mars=10.0.0.1"]);
    refused(
        &typed,
        &host("pbx-b"),
        &["named pbx-b", "use pbx-b=10.0.0.1"],
    );
    let elsewhere = args(&["pbx-a=10.0.0.8", "pbx-b=10.0.0.9"], &["data=1G"]);
    refused(
        &elsewhere,
        &host("pbx-a"),
        &["does not have that address", "10.0.0.1, fd00::1"],
    );
    refused(
        &elsewhere,
        &host("mars"),
        &["mars, is not one of the nodes", "10.0.0.1, fd00::1"],
    );
}

#[test]
fn the_steps_name_every_host_file_and_volume() {
    let (config, plan) = config(&three(&["data=1G"]));
    let (_, me) = config.node(plan.me()).unwrap();
    let expected = "\
Wrote /etc/replicator/pbx.toml. Next steps, as root:

On this host, to copy the config and the secret to the others:
  ssh 10.0.0.2 mkdir -p /etc/replicator
  scp -p /etc/replicator/pbx.toml /etc/replicator/pbx.secret 10.0.0.2:/etc/replicator/
  ssh 10.0.0.3 mkdir -p /etc/replicator
  scp -p /etc/replicator/pbx.toml /etc/replicator/pbx.secret 10.0.0.3:/etc/replicator/

On every host:
  replctl create
  systemctl enable --now repld@pbx

For Asterisk, FreePBX or FreeSWITCH, on the host that has its data:
  replctl protect --address VIRTUAL_IP/PREFIX

Or format and mount the volumes, on only one host. On this host, once repld runs on all hosts:
  mount -m -t replicator -o mkfs=ext4 pbx/data /srv/pbx

If something does not start:
  replctl check
";
    assert_eq!(steps::text(&config, me, false, None, true), expected);

    let mut office = three(&["data=1G", "db=1G"]);
    office.resource = Some("office".to_owned());
    let plan = Plan::new(&office, &host("pbx-a")).unwrap();
    let file = Path::new("/etc/replicator/office.toml");
    let config = Config::parse(file, &plan.text()).unwrap();
    let text = steps::text(&config, config.node("pbx-a").unwrap().1, false, None, true);
    for line in [
        "  replctl --config /etc/replicator/office.toml create\n",
        "  systemctl enable --now repld@office\n",
        "  mount -m -t replicator -o mkfs=ext4 office/db /srv/office/db\n",
    ] {
        assert!(text.contains(line), "{line:?} is not in {text}");
    }
}

#[test]
fn a_prompt_repeats_until_the_answer_is_valid() {
    let answers = "\npbx-b\npbx-b=10.0.0.2\n\nw=203.0.113.5\ndata=5GB\ndata=5GiB\n";
    let ask = |answers: &str| {
        let mut args = InitArgs::default();
        let mut output = Vec::new();
        let input = answers.as_bytes();
        let result = Questions {
            input,
            output: &mut output,
        }
        .ask(&mut args, &host("pbx-a"));
        (result, args, String::from_utf8(output).unwrap())
    };
    let (result, args, output) = ask(answers);
    result.unwrap();
    assert_eq!(
        args.command(),
        "replctl init --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 --volume data=5GiB \
         --repl-witness w=203.0.113.5"
    );
    for text in [
        "[10.0.0.1]: ",
        "  pbx-b has no address",
        "\"5GB\" is ambiguous",
    ] {
        assert!(output.contains(text), "{text:?} is not in {output}");
    }
    let (result, ..) = ask("\n");
    assert!(
        result
            .unwrap_err()
            .to_string()
            .contains("nothing was written")
    );
}

#[test]
fn a_host_that_is_started_already_leaves_less_to_type() {
    let mut args = three(&["data=32GiB"]);
    args.start = true;
    let (config, _) = config(&args);
    let text = |started| {
        let again = Some(again(args.command()));
        steps::text(&config, &config.nodes[0], false, again, started)
    };
    let failed = text(false);
    assert_contains(&failed, &["systemctl enable --now repld@pbx\n"]);
    let text = text(true);
    assert!(text.contains("On every other data host:\n  replctl init --node pbx-a=10.0.0.1"));
    assert_contains(&text, &["--volume data=32GiB --start\n"]);
    assert!(!text.contains("scp") && !text.contains("replctl create") && !text.contains("enable"));
    assert_contains(&text, &["  mount -m -t replicator"]);
    assert_eq!(systemd::repld_unit(&config).as_deref(), Some("repld@pbx"));
}

fn again(command: String) -> steps::Again {
    let secret = Some(repl_cluster::tls::secret::Secret::generate().unwrap());
    steps::Again { command, secret }
}

#[test]
fn no_command_has_the_secret_and_a_witness_gets_only_a_certificate() {
    let mut typed = args(&["pbx-a=10.0.0.1", "pbx-b=10.0.0.2"], &["data=1G"]);
    typed.witness = vec!["pbx-w=10.0.0.3".to_owned()];
    let (config, _) = config(&typed);
    for again in [None, Some(again(typed.command()))] {
        let secret = again.as_ref().and_then(|again| again.secret.clone());
        let text = steps::text(&config, &config.nodes[0], false, again, true);
        assert_contains(
            &text,
            &["  replctl certs witness pbx-w | ssh 10.0.0.3 'replctl "],
        );
        assert!(!text.contains(".secret 10.0.0.3"), "{text}");
        if let Some(secret) = secret {
            let mut lines = text.lines().filter(|line| line.contains(&secret.text()));
            assert!(lines.next().unwrap().starts_with("It asks") && lines.next().is_none());
        }
    }
}

#[test]
fn repl_witness_gets_an_enrolment_and_never_the_secret() {
    let mut typed = args(&["pbx-a=10.0.0.1", "pbx-b=10.0.0.2"], &["data=1G"]);
    typed.repl_witness = Some("pbx-w=203.0.113.5".to_owned());
    let (config, _) = config(&typed);
    assert!(config.nodes[2].runs_repl_witness());
    for again in [None, Some(again(typed.command()))] {
        let text = steps::text(&config, &config.nodes[0], false, again, true);
        let of_witness = text.lines().filter(|line| line.contains(" 203.0.113.5"));
        let enrol = "  replctl certs witness | ssh 203.0.113.5 repl-witness add";
        assert_eq!(Vec::from_iter(of_witness), [enrol], "{text}");
    }
}

#[test]
fn the_default_journal_is_as_large_as_all_volumes_within_its_limits() {
    let journal = |args: &InitArgs| config(args).0.journal.size_bytes;
    assert_eq!(journal(&three(&["a=100MiB", "b=28MiB"])), 128 << 20);
    assert_eq!(
        journal(&three(&["a=4MiB"])),
        repl_cluster::config::JOURNAL_BYTES_MIN
    );
    let mut given = three(&["a=4MiB"]);
    given.journal = Some("2GiB".to_owned());
    assert_eq!(journal(&given), 2 << 30);
}

#[test]
fn the_nbd_port_is_below_the_replication_port_only_if_it_does_not_fit_above() {
    let port = |port: u16| plan::nbd_address(([10, 0, 0, 1], port).into()).port();
    assert_eq!([62515, 62516].map(port), [65535, 59496]);
}

#[test]
fn nodes_on_one_host_have_their_own_directories_and_commands() {
    let (config, plan) = config(&args(
        &["a=127.0.0.1:7789", "b=127.0.0.1:7790"],
        &["data=1g"],
    ));
    assert!(plan.on_one_host() && plan.me() == "a");
    assert_eq!(
        config.nodes[1].data_dir,
        Path::new("/var/lib/replicator/pbx/b")
    );
    assert_eq!(config.nodes[1].run_dir, Path::new("/run/replicator/pbx/b"));
    let text = steps::text(&config, &config.nodes[0], true, None, true);
    for part in [
        "replctl --node b create\n",
        "pbx.toml --node b &\n",
        "Then:\n  replctl --node a promote\n",
    ] {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
    assert!(
        !text.contains("systemctl") && !text.contains("scp"),
        "{text}"
    );
}

#[test]
fn a_witness_may_have_a_host_name_with_or_without_a_port() {
    let parsed = |text| {
        plan::witness(text)
            .ok()
            .map(|node| (node.host_name, node.address.port()))
    };
    let named = Some("w.example".to_owned());
    assert_eq!(parsed("w=w.example"), Some((named.clone(), 7789)));
    assert_eq!(parsed("w=w.example:7000"), Some((named, 7000)));
    assert_eq!(parsed("w=10.0.0.3:7000"), Some((None, 7000)));
    assert_eq!(parsed("10.0.0.3=w.example"), None);
}

#[test]
fn witnesses_with_host_names_are_told_apart_by_those_names() {
    let mut typed = args(&["a=10.0.0.8", "b=10.0.0.9"], &["data=1G"]);
    typed.witness = vec!["v=v.example".to_owned(), "w=w.example".to_owned()];
    let plan = Plan::new(&typed, &host("w")).unwrap();
    assert!(plan.me() == "w" && plan.text().contains("\"w.example:7789\""));
    typed.witness[0] = "v=w.example".to_owned();
    refused(&typed, &host("w"), &["v and w have the same address"]);
    typed.node = vec!["a=127.0.0.1:1".to_owned(), "b=127.0.0.1:2".to_owned()];
    assert!(Plan::new(&typed, &host("w")).unwrap().on_one_host());
}

#[test]
fn a_witness_counts_as_a_host_in_the_command_to_complete() {
    let mut typed = args(&["pbx-a=10.0.0.1"], &[]);
    typed.repl_witness = Some("w=10.0.0.3".to_owned());
    let words = [
        "no volume is given",
        "10.0.0.1 --node NAME=ADDRESS --volume",
    ];
    refused(&typed, &host("pbx-a"), &words);
    typed.witness.extend(typed.repl_witness.take());
    refused(
        &typed,
        &host("pbx-a"),
        &[
            "no volume is given",
            "10.0.0.1 --node NAME=ADDRESS --witness",
        ],
    );
}

#[test]
fn a_witness_leaves_the_promotion_to_a_data_node_and_brackets_ipv6_for_scp() {
    let mut typed = args(&["b=fd00::2", "c=fd00::3"], &["data=1G"]);
    typed.witness.push("pbx-a=fd00::1".to_owned());
    let (config, _) = config(&typed);
    let text = steps::text(&config, &config.nodes[2], false, None, true);
    for part in [
        "On b, once repld runs",
        "ssh fd00::2 mkdir",
        " [fd00::3]:/etc/replicator/\n",
    ] {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
    let text = steps::text(&config, &config.nodes[1], false, None, true);
    assert_contains(&text, &["On this host, once repld runs"]);
}

#[test]
fn a_failed_start_repeats_the_creation_only_if_that_has_failed() {
    let site = repl_testing::Site::new("ab");
    let text = || {
        steps::text(
            &site.config,
            site.node(),
            false,
            Some(again("again".to_owned())),
            false,
        )
    };
    assert_eq!(systemd::repld_unit(&site.config), None);
    assert!(text().contains(" create\n"));
    std::fs::write(site.node().meta_path(), "").unwrap();
    assert!(!text().contains(" create\n") && text().contains("error:\n  repld --config "));
}

#[test]
fn the_command_for_other_hosts_repeats_every_choice_but_force() {
    let typed = InitArgs {
        resource: Some("office".to_owned()),
        from_drbd: Some("r0".to_owned()),
        port: Some(7790),
        journal: Some("1g".to_owned()),
        data_dir: Some("/my data".into()),
        run_dir: Some("/sockets".into()),
        secret: Some("abc".to_owned()),
        force: true,
        ..InitArgs::default()
    };
    let expected = "replctl init office --from-drbd r0 --port 7790 --journal 1g \
                    --data-dir '/my data' --run-dir /sockets --secret -";
    assert_eq!(
        typed.command_for(Path::new("/etc/replicator/office.toml")),
        expected
    );
    assert_eq!(
        typed.command_for(Path::new(DEFAULT_FILE)),
        format!("{expected} --config {DEFAULT_FILE}")
    );
}

#[test]
fn an_existing_config_is_overwritten_only_by_force() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("pbx.toml");
    write(&file, "first", false).unwrap();
    for refused in [
        write(&file, "second", false),
        init(&file, InitArgs::default(), false, |_, _| {
            Ok((false, Vec::new()))
        }),
    ] {
        assert!(refused.unwrap_err().to_string().contains("already exists"));
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "first");
    write(&file, "third", true).unwrap();
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "third");
}

#[test]
fn only_two_hosts_without_a_witness_are_asked_for_one() {
    let ask = |mut args: InitArgs, third: &str| {
        let answers = format!("\npbx-b=10.0.0.2\n{third}\nw=10.0.0.9\n");
        let mut questions = Questions {
            input: answers.as_bytes(),
            output: io::sink(),
        };
        questions.ask(&mut args, &host("pbx-a")).unwrap();
        (args.node.len(), args.repl_witness.unwrap_or_default())
    };
    let mut typed = args(&[], &["data=1G"]);
    assert_eq!(ask(typed.clone(), "none"), (2, "w=10.0.0.9".to_owned()));
    assert_eq!(ask(typed.clone(), "pbx-c=10.0.0.3"), (3, String::new()));
    assert_eq!(ask(three(&["data=1G"]), "none"), (3, String::new()));
    typed.witness.push("v=10.0.0.4".to_owned());
    assert_eq!(ask(typed.clone(), "none"), (2, String::new()));
    typed.repl_witness = typed.witness.pop();
    assert_eq!(ask(typed, "none"), (2, "v=10.0.0.4".to_owned()));
}

#[test]
fn undo_is_on_only_on_request_and_then_on_every_host() {
    let mut args = three(&["data=1G"]);
    for (undo, bytes) in [
        (None, None),
        (Some("none"), None),
        (Some("2G"), Some(2 << 30)),
    ] {
        args.undo = undo.map(str::to_owned);
        let (config, _) = config(&args);
        assert_eq!(
            config.undo_file(&config.nodes[1]).map(|file| file.bytes),
            bytes
        );
    }
    assert!(args.command().contains(" --undo 2G"));
}

#[test]
fn the_first_data_host_chooses_the_memory_and_a_script_can_still_append_a_policy() {
    let mib = |args: &InitArgs, total_mib: u64, appended: &str| {
        let mut host = host("pbx-a");
        host.memory_bytes = Some(total_mib << 20);
        let text = Plan::new(args, &host).unwrap().text() + appended;
        let config = Config::parse(Path::new(DEFAULT_FILE), &text).unwrap();
        config.policy.memory_bytes >> 20
    };
    let mut typed = three(&["data=1G"]);
    assert_eq!(
        [1960, 3900, 7900].map(|total| mib(&typed, total, "")),
        [64, 128, 256]
    );
    assert_eq!(mib(&typed, 1960, "[policy]\nlease_ms = 2000\n"), 64);
    assert_eq!(mib(&typed, 1960, "[policy]\nmemory = '96M'\n"), 96);

    let mut on_witness = typed.clone();
    on_witness.witness.push(on_witness.node.remove(0));
    assert_eq!(mib(&on_witness, 500, ""), 256);

    typed.secret = Some("of the first host".to_owned());
    assert_eq!(mib(&typed, 1960, ""), 256);
    typed.memory = Some("64MiB".to_owned());
    assert_eq!(mib(&typed, 7900, ""), 64);
    typed.memory = Some("8MiB".to_owned());
    refused(&typed, &host("pbx-a"), &["--memory", "at least 64MiB"]);
    typed.memory = Some("100001KiB".to_owned());
    refused(&typed, &host("pbx-a"), &["--memory", "whole MiB"]);
    let mut small = host("pbx-a");
    small.memory_bytes = Some(2 << 30);
    typed.memory = Some("64GiB".to_owned());
    refused(&typed, &small, &["--memory", "has only 2"]);
}
