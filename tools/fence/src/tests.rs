use super::agent::Options;
use super::*;

fn options(lines: &str) -> Options {
    let mut options = Options::default();
    options.read(lines).expect("options");
    options
}

#[test]
fn the_agent_parses_options_from_stdin() {
    let read = options(
        "# by hand\naction=reboot\nnodename=node3\nport=pbx-c\nverbose=1\nno equals sign\naction=off\nconfig=/etc/x.toml\n",
    );
    assert_eq!(read.action, "off", "the last one counts");
    assert_eq!(read.port.as_deref(), Some("pbx-c"));
    assert_eq!(read.nodename.as_deref(), Some("node3"));
    assert_eq!(read.config, "/etc/x.toml");
    assert_eq!(options("").action, "off");
    let bad = Options::default().read("power_timeout=soon\n");
    assert!(bad.is_err());
}

#[test]
fn the_agent_parses_options_from_the_command_line() {
    let mut parsed = Options::default();
    let args = ["-o", "status", "--plug=pbx-a", "-v", "--power-timeout", "7"];
    parsed.parse(&args.map(String::from)).expect("options");
    assert_eq!(parsed.action, "status");
    assert_eq!(parsed.port.as_deref(), Some("pbx-a"));
    assert_eq!(parsed.timeout, 7);
}

/// The fence-agents library accepts the same spellings.
#[test]
fn actions_are_known_in_any_case_and_by_their_older_names() {
    for (written, meant) in [
        ("OFF", "off"),
        ("Off", "off"),
        ("disable", "off"),
        ("Enable", "on"),
        ("ON", "on"),
        ("Status", "status"),
        ("meta-data", "metadata"),
    ] {
        assert_eq!(options(&format!("action={written}")).action, meant);
        let mut parsed = Options::default();
        let args = [format!("-o{written}"), "-n=pbx-a".to_owned()];
        parsed.parse(&args).expect("options");
        assert_eq!(parsed.action, meant);
        assert_eq!(parsed.port.as_deref(), Some("pbx-a"));
    }
    assert_eq!(
        options("action=").action,
        "",
        "an empty action does not become the default"
    );
}

/// Otherwise the default action would run, and fence the node.
#[test]
fn an_action_without_its_option_is_refused() {
    let args = ["status", "-n", "pbx-a"].map(String::from);
    let refused = Options::default().parse(&args).expect_err("refused");
    assert!(refused.line().contains("--action=status"));
}

#[test]
fn the_agent_metadata_offers_no_reboot() {
    let metadata = include_str!("agent.xml");
    assert!(!metadata.contains("name=\"reboot\""));
    assert!(metadata.contains(&format!("default=\"{DEFAULT_FILE}\"")));
    for action in [
        "off",
        "on",
        "status",
        "monitor",
        "list",
        "validate-all",
        "metadata",
    ] {
        assert!(
            metadata.contains(&format!("<action name=\"{action}\"")),
            "{action}"
        );
    }
}

#[test]
fn a_failed_failover_names_the_node_it_has_fenced() {
    let before = repl_testing::example_status();
    let failed = || Failure::Failed("no majority".to_owned());
    let unchanged = with_fenced_node(failed(), &before, &before).to_string();
    assert_eq!(unchanged, "no majority");
    let mut after = before.clone();
    after.peers[1].fenced = Some(true);
    let text = with_fenced_node(failed(), &before, &after).to_string();
    let name = &after.peers[1].name;
    assert!(
        text.starts_with("no majority. ") && text.contains(&format!("unfence {name}")),
        "{text}"
    );
}

#[test]
fn an_earlier_fence_is_not_reported_as_new() {
    let mut before = repl_testing::example_status();
    (before.fenced, before.peers[0].fenced) = (Some(false), Some(true));
    let mut after = before.clone();
    after.fenced = Some(true);
    assert_eq!(Vec::from_iter(fenced_since(&before, &after)), ["pbx-a"]);
}

#[test]
fn the_agent_ignores_comments_and_empty_values_and_bounds_its_timeout() {
    assert_eq!(
        options("#port=pbx-a\nport=\nconfig=\nlocal_node=\n"),
        Options::default()
    );
    let accepts = |seconds: u32| {
        Options::default()
            .set("power_timeout", &seconds.to_string())
            .is_ok()
    };
    assert_eq!(
        [0, 1, 86_400, 86_401].map(accepts),
        [false, true, true, false]
    );
}

/// Runs `repl-fence` on pbx-a.
fn exit_code_of(site: &repl_testing::Site, line: &str) -> u8 {
    main(site.command_line(line))
}

#[test]
fn a_node_may_unfence_but_not_fence_itself() {
    let site = repl_testing::Site::new("abc");
    let repld = site.mock_repld();
    let lines = [
        "fence pbx-a",
        "fence pbx-x",
        "fence pbx-c --timeout 7",
        "unfence pbx-a --timeout 8",
    ];
    assert_eq!(
        lines.map(|line| exit_code_of(&site, line)),
        [NOT_VERIFIED, USAGE, VERIFIED, VERIFIED]
    );
    assert_eq!(
        repld.take_commands(),
        [
            Request::Fence {
                peer: "pbx-c".into(),
                timeout_ms: 7000
            },
            Request::Unfence {
                peer: "pbx-a".into(),
                timeout_ms: 8000
            }
        ]
    );
}

#[test]
fn a_refused_confirmation_ends_the_fence_only_for_a_member() {
    let site = repl_testing::Site::new("abc");
    let repld = site.mock_repld();
    repld.refuse_commands();
    for (membership, commands) in [
        (None, 1),
        (Some(Membership::Member), 1),
        (Some(Membership::Dropped), 2),
    ] {
        repld.change(|r| r.peers[1].membership = membership);
        assert_eq!(
            exit_code_of(&site, "fence pbx-c --confirmed-off"),
            NOT_VERIFIED
        );
        assert_eq!(repld.take_commands().len(), commands, "{membership:?}");
    }
}

#[test]
fn the_list_of_fences_is_verified_only_with_a_quorum() {
    let site = repl_testing::Site::new("abc");
    let repld = site.mock_repld();
    for (quorum, code) in [
        (Some(true), VERIFIED),
        (Some(false), NOT_VERIFIED),
        (None, NOT_VERIFIED),
    ] {
        repld.change(|r| r.quorum = quorum);
        assert_eq!(exit_code_of(&site, "status"), code);
    }
}
