//! Tests of the config, the error messages and the next steps that `init` produces.

use std::path::Path;

use nbd_server::config::Config;

use super::*;

fn host(name: &str) -> Host {
    Host {
        name: name.to_owned(),
        addresses: vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()],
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
    for word in words {
        assert!(text.contains(word), "{word:?} is not in {text:?}");
    }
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
    assert_eq!(config.nodes[2].role, nbd_server::config::NodeRole::Witness);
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

On this host, once repld runs on all hosts:
  replctl promote
  modprobe nbd
  replctl attach data /dev/nbd0
  mkfs.ext4 /dev/nbd0
  mkdir -p /srv/pbx && mount -o _netdev /dev/nbd0 /srv/pbx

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
        "  replctl --config /etc/replicator/office.toml attach db /dev/nbd1\n",
        "  mkdir -p /srv/office/db && mount -o _netdev /dev/nbd1 /srv/office/db\n",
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
        let again = Some(args.command());
        steps::text(&config, &config.nodes[0], false, again, started)
    };
    let failed = text(false);
    assert!(
        failed.contains("systemctl enable --now repld@pbx\n"),
        "{failed}"
    );
    let text = text(true);
    assert!(text.contains("On every other host:\n  replctl init --node pbx-a=10.0.0.1"));
    assert!(text.contains("--volume data=32GiB --start\n"), "{text}");
    assert!(!text.contains("scp") && !text.contains("replctl create") && !text.contains("enable"));
    assert!(text.contains("  replctl promote\n"), "{text}");
    assert_eq!(start::unit(&config).as_deref(), Some("repld@pbx"));
}

#[test]
fn repl_witness_gets_an_enrolment_and_never_the_secret() {
    let mut typed = args(&["pbx-a=10.0.0.1", "pbx-b=10.0.0.2"], &["data=1G"]);
    typed.repl_witness = Some("pbx-w=203.0.113.5".to_owned());
    let (config, _) = config(&typed);
    assert!(config.nodes[2].runs_repl_witness());
    for again in [None, Some(typed.command())] {
        let text = steps::text(&config, &config.nodes[0], false, again, true);
        let of_witness = text.lines().filter(|line| line.contains(" 203.0.113.5"));
        let enrol = "  replctl certs witness | ssh 203.0.113.5 repl-witness add";
        assert_eq!(Vec::from_iter(of_witness), [enrol], "{text}");
    }
}
