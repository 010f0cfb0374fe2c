//! The examples and notes in the help of each verb.

use repl_base::ui::help::VerbHelp;

pub(super) const VERBS: &[VerbHelp] = &[
    VerbHelp {
        verb: "init",
        examples: &[
            (
                "Set up three hosts with one volume, and start this one",
                "replctl init pbx --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 \\\n  --node pbx-c=10.0.0.3 --volume data=32GiB --start",
            ),
            (
                "Set up two hosts and a witness",
                "replctl init pbx --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 \\\n  --repl-witness pbx-w=203.0.113.5 --volume data=32GiB --start",
            ),
            (
                "Prepare the move from the DRBD resource r0",
                "replctl init pbx --from-drbd r0 --repl-witness pbx-w=203.0.113.5",
            ),
        ],
        related: &["check", "create", "promote"],
        page: "guides/install.md",
    },
    VerbHelp {
        verb: "pacemaker",
        examples: &[
            (
                "Print the configuration for crm configure load update",
                "replctl pacemaker --mount data=/srv/pbx --address 192.168.1.100/24 \\\n  --unit asterisk",
            ),
            (
                "Print a script of pcs commands",
                "replctl pacemaker --mount db=/var/lib/mysql --unit mariadb --shell pcs",
            ),
        ],
        related: &["check", "status", "can-stop"],
        page: "guides/pacemaker.md",
    },
    VerbHelp {
        verb: "check",
        examples: &[(
            "Check this host before you format it, or when repld does not start",
            "replctl check",
        )],
        related: &["explain", "status"],
        page: "guides/install.md",
    },
    VerbHelp {
        verb: "create",
        examples: &[
            ("Format a new node", "replctl create"),
            (
                "Reformat a node whose disk was replaced; this destroys its data",
                "replctl create --wipe",
            ),
        ],
        related: &["replace", "check"],
        page: "guides/recovery.md",
    },
    VerbHelp {
        verb: "certs",
        examples: &[(
            "Show whether this host encrypts its connections",
            "replctl certs",
        )],
        related: &["certs new", "certs roll"],
        page: "guides/tls.md",
    },
    VerbHelp {
        verb: "certs new",
        examples: &[("On the first host", "replctl certs new")],
        related: &["certs join"],
        page: "guides/tls.md",
    },
    VerbHelp {
        verb: "certs join",
        examples: &[(
            "On every other host; type or paste the secret",
            "replctl certs join -",
        )],
        related: &["certs new"],
        page: "guides/tls.md",
    },
    VerbHelp {
        verb: "certs roll",
        examples: &[
            (
                "On one host; it prints the command for the others",
                "replctl certs roll",
            ),
            (
                "On every host, once all have the new secret",
                "replctl certs roll --finish",
            ),
        ],
        related: &["certs client"],
        page: "guides/tls.md",
    },
    VerbHelp {
        verb: "certs client",
        examples: &[(
            "Create files for a backup server in ./backup",
            "replctl certs client backup",
        )],
        related: &["certs roll"],
        page: "guides/tls.md",
    },
    VerbHelp {
        verb: "certs metrics",
        examples: &[(
            "Create the files for the cluster acme in ./acme",
            "replctl certs metrics acme",
        )],
        related: &["certs roll", "adjust"],
        page: "guides/fleet.md",
    },
    VerbHelp {
        verb: "certs nodes",
        examples: &[(
            "Create certificates that are valid for a year",
            "replctl certs nodes --days 365",
        )],
        related: &["adjust"],
        page: "guides/tls.md",
    },
    VerbHelp {
        verb: "certs witness",
        examples: &[(
            "Print the input for repl-witness add",
            "replctl certs witness",
        )],
        related: &["certs roll"],
        page: "guides/witness.md",
    },
    VerbHelp {
        verb: "protect",
        examples: &[
            (
                "On the host with the phone system's data",
                "replctl protect --address 192.0.2.10/24",
            ),
            ("Then on every other data host", "replctl protect"),
        ],
        related: &["init", "auto-failover", "move"],
        page: "reference/protect.md",
    },
    VerbHelp {
        verb: "drbd",
        examples: &[("On DRBD's Primary", "replctl drbd switch r0")],
        related: &["init", "drbd join", "drbd switch-back"],
        page: "guides/from-drbd.md",
    },
    VerbHelp {
        verb: "drbd switch",
        examples: &[
            (
                "Check it, and see the steps",
                "replctl drbd switch r0 --dry-run",
            ),
            (
                "Without Pacemaker",
                "replctl drbd switch r0 --service asterisk",
            ),
        ],
        related: &["init", "drbd join", "drbd switch-back"],
        page: "guides/from-drbd.md",
    },
    VerbHelp {
        verb: "drbd switch-back",
        examples: &[("On the host of the switch", "replctl drbd switch-back r0")],
        related: &["drbd switch", "drbd discard"],
        page: "guides/from-drbd.md",
    },
    VerbHelp {
        verb: "drbd finish",
        examples: &[("When the other hosts have joined", "replctl drbd finish r0")],
        related: &["drbd join", "replace"],
        page: "guides/from-drbd.md",
    },
    VerbHelp {
        verb: "drbd discard",
        examples: &[("On a host that had joined", "replctl drbd discard r0")],
        related: &["drbd switch-back"],
        page: "guides/from-drbd.md",
    },
    VerbHelp {
        verb: "drbd adopt",
        examples: &[(
            "After the unmount and DRBD's demotion",
            "replctl drbd adopt r0 --start",
        )],
        related: &["drbd join", "drbd revert"],
        page: "guides/from-drbd.md",
    },
    VerbHelp {
        verb: "drbd join",
        examples: &[(
            "On every other host, once the service runs well",
            "replctl drbd join r0 --start",
        )],
        related: &["drbd finish"],
        page: "guides/from-drbd.md",
    },
    VerbHelp {
        verb: "drbd revert",
        examples: &[("With repld stopped", "replctl drbd revert r0")],
        related: &["drbd adopt"],
        page: "guides/from-drbd.md",
    },
    VerbHelp {
        verb: "can-stop",
        examples: &[(
            "Wait for up to an hour until this host may reboot",
            "replctl can-stop --wait 3600",
        )],
        related: &["status"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "auto-failover",
        examples: &[(
            "Run it in the foreground; normally replicator-failover@pbx does",
            "replctl auto-failover",
        )],
        related: &["status"],
        page: "guides/failover.md",
    },
    VerbHelp {
        verb: "web",
        examples: &[(
            "Print the config line for anna's password",
            "replctl web --hash-password anna",
        )],
        related: &["status"],
        page: "guides/web.md",
    },
    VerbHelp {
        verb: "status",
        examples: &[
            (
                "See which host serves, and whether you can reboot another",
                "replctl status --all",
            ),
            ("Show this node, for a script", "replctl status --json"),
            (
                "Check the cluster from a monitoring agent",
                "replctl status --nagios",
            ),
        ],
        related: &["explain", "events"],
        page: "guides/status.md",
    },
    VerbHelp {
        verb: "promote",
        examples: &[("Serve the volumes from this host", "replctl promote")],
        related: &["demote", "attach"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "demote",
        examples: &[(
            "Stop serving, after unmounting and detaching",
            "replctl demote",
        )],
        related: &["promote", "detach", "move"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "move",
        examples: &[("Run the service on pbx-b from now on", "replctl move pbx-b")],
        related: &["auto-failover", "status"],
        page: "guides/failover.md",
    },
    VerbHelp {
        verb: "drill",
        examples: &[("Test every standby, outside office hours", "replctl drill")],
        related: &["protect", "move", "status"],
        page: "reference/protect.md",
    },
    VerbHelp {
        verb: "files",
        examples: &[(
            "List each item with its class and the reason",
            "replctl files",
        )],
        related: &["protect", "adjust", "status"],
        page: "reference/files.md",
    },
    VerbHelp {
        verb: "files carry",
        examples: &[(
            "Let a script follow the service",
            "replctl files carry /usr/local/bin/lookup",
        )],
        related: &["files", "files local"],
        page: "reference/files.md",
    },
    VerbHelp {
        verb: "files compare",
        examples: &[(
            "Report a standby with other host names",
            "replctl files compare /etc/hosts",
        )],
        related: &["files", "files carry"],
        page: "reference/files.md",
    },
    VerbHelp {
        verb: "files local",
        examples: &[(
            "Give a smaller standby its own limits",
            "replctl files local /etc/mysql/conf.d/memory.cnf",
        )],
        related: &["files", "files compare"],
        page: "reference/files.md",
    },
    VerbHelp {
        verb: "files edits",
        examples: &[(
            "See what was changed on this standby",
            "replctl files edits",
        )],
        related: &["files", "files take"],
        page: "reference/files.md",
    },
    VerbHelp {
        verb: "files take",
        examples: &[(
            "Use a password that was changed on this standby",
            "replctl files take /etc/asterisk/pjsip.conf",
        )],
        related: &["files", "files drop"],
        page: "reference/files.md",
    },
    VerbHelp {
        verb: "files drop",
        examples: &[(
            "Do without all such changes in a directory",
            "replctl files drop /etc/asterisk",
        )],
        related: &["files", "files edits"],
        page: "reference/files.md",
    },
    VerbHelp {
        verb: "maintenance",
        examples: &[
            (
                "Before an upgrade of the phone server",
                "replctl maintenance on",
            ),
            ("Afterwards", "replctl maintenance off"),
        ],
        related: &["service", "status"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "service",
        examples: &[
            (
                "Stop the service, and let no host take over",
                "replctl service stop",
            ),
            ("Start it again", "replctl service start"),
        ],
        related: &["maintenance", "move", "status"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "attach",
        examples: &[
            (
                "Attach the volume data; then mount /dev/nbd0",
                "replctl attach data /dev/nbd0",
            ),
            (
                "Test whether it is attached",
                "replctl attach --check data /dev/nbd0",
            ),
            (
                "Attach it as it was at 10:15, beside the live volume",
                "replctl attach data /dev/nbd1 --at 10:15",
            ),
        ],
        related: &["detach", "promote"],
        page: "guides/clients.md",
    },
    VerbHelp {
        verb: "detach",
        examples: &[(
            "Detach the device after unmounting it",
            "replctl detach /dev/nbd0",
        )],
        related: &["attach", "demote"],
        page: "guides/clients.md",
    },
    VerbHelp {
        verb: "adjust",
        examples: &[
            (
                "Preview the effect of an edited config file",
                "replctl adjust --all --dry-run",
            ),
            ("Apply it on all hosts", "replctl adjust --all"),
            ("Reload only this host's file", "replctl adjust"),
        ],
        related: &["check"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "backup",
        examples: &[
            (
                "Set up nightly backups on this host",
                "replctl backup --enable",
            ),
            ("Run the configured backup now", "replctl backup"),
            (
                "Copy an image of the volume data",
                "replctl backup -- sh -c 'nbdcopy --flush \"$REPLICATOR_URI_data\" data.img'",
            ),
        ],
        related: &["restore", "mark", "status", "suspend-io"],
        page: "guides/backup.md",
    },
    VerbHelp {
        verb: "restore",
        examples: &[
            ("List the backups", "replctl restore --list"),
            (
                "Test the newest one, while calls go on",
                "replctl restore --to /var/tmp/trial",
            ),
            (
                "Restore the last one before a mistake",
                "replctl restore --at 10:15",
            ),
        ],
        related: &["backup", "rewind", "protect"],
        page: "guides/restore.md",
    },
    VerbHelp {
        verb: "suspend-io",
        examples: &[(
            "Hold writes; copy a store, then run resume-io",
            "replctl suspend-io",
        )],
        related: &["resume-io"],
        page: "guides/backup.md",
    },
    VerbHelp {
        verb: "resume-io",
        examples: &[(
            "Release the writes; discard the copy if this fails",
            "replctl resume-io",
        )],
        related: &["suspend-io"],
        page: "guides/backup.md",
    },
    VerbHelp {
        verb: "restart",
        examples: &[
            (
                "On each host, after you have installed a new package",
                "replctl restart",
            ),
            (
                "Replace auto-failover, and leave repld running",
                "replctl restart --only auto-failover",
            ),
        ],
        related: &["upgrade", "move"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "upgrade",
        examples: &[(
            "On the Primary, after the last host was upgraded",
            "replctl upgrade",
        )],
        related: &["status"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "connect",
        examples: &[("Replicate with pbx-c again", "replctl connect pbx-c")],
        related: &["disconnect"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "disconnect",
        examples: &[("Stop replicating with pbx-c", "replctl disconnect pbx-c")],
        related: &["connect", "drop"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "drop",
        examples: &[("Take pbx-c out for a long repair", "replctl drop pbx-c")],
        related: &["return", "replace"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "return",
        examples: &[("Take pbx-c back after the repair", "replctl return pbx-c")],
        related: &["drop", "replace"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "replace",
        examples: &[(
            "On the Primary, after pbx-c was formatted and started",
            "replctl replace pbx-c",
        )],
        related: &["create", "return"],
        page: "guides/recovery.md",
    },
    VerbHelp {
        verb: "invalidate",
        examples: &[(
            "Discard this Secondary's copy of the resource pbx",
            "replctl invalidate",
        )],
        related: &["replace", "verify"],
        page: "guides/recovery.md",
    },
    VerbHelp {
        verb: "confirm-stopped",
        examples: &[(
            "After you have powered off pbx-b",
            "replctl confirm-stopped pbx-b",
        )],
        related: &["promote"],
        page: "guides/recovery.md",
    },
    VerbHelp {
        verb: "overrule-witness",
        examples: &[(
            "After a test restore of the hosts has used the witness",
            "replctl overrule-witness",
        )],
        related: &["replace", "promote"],
        page: "guides/recovery.md",
    },
    VerbHelp {
        verb: "restore-vote",
        examples: &[(
            "On the witness, after you have stopped the forced host",
            "replctl restore-vote",
        )],
        related: &["promote", "invalidate"],
        page: "guides/recovery.md",
    },
    VerbHelp {
        verb: "resize",
        examples: &[
            ("Grow the volume data to 2 GiB", "replctl resize data 2GiB"),
            (
                "Also grow its mounted file system",
                "replctl resize --grow data 2GiB",
            ),
        ],
        related: &["adjust", "add-volume"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "add-volume",
        examples: &[(
            "After adding recordings to the config file on every host",
            "replctl add-volume recordings",
        )],
        related: &["adjust", "attach"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "remove-volume",
        examples: &[(
            "Remove the detached volume recordings",
            "replctl remove-volume recordings",
        )],
        related: &["detach", "add-volume"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "explain",
        examples: &[("Look up a code", "replctl explain no-quorum")],
        related: &["status", "check"],
        page: "reference/messages.md",
    },
    VerbHelp {
        verb: "mark",
        examples: &[("Before a risky change", "replctl mark before-upgrade")],
        related: &["undo", "rewind"],
        page: "guides/undo.md",
    },
    VerbHelp {
        verb: "rewind",
        examples: &[
            ("Take one volume back", "replctl rewind --to 10:15 data"),
            ("Continue after an interruption", "replctl rewind --finish"),
        ],
        related: &["undo", "mark"],
        page: "guides/undo.md",
    },
    VerbHelp {
        verb: "undo",
        examples: &[
            ("See how far back each node reaches", "replctl points"),
            (
                "The same as JSON, under the older name",
                "replctl undo --json",
            ),
        ],
        related: &["attach", "mark", "rewind"],
        page: "guides/undo.md",
    },
    VerbHelp {
        verb: "top",
        examples: &[("Find out why writes are slow", "replctl top")],
        related: &["status"],
        page: "guides/status.md",
    },
    VerbHelp {
        verb: "events",
        examples: &[
            (
                "Show the events of last night",
                "replctl events --since 12h",
            ),
            ("Show the last day of all hosts", "replctl events --all"),
        ],
        related: &["status", "incident"],
        page: "guides/status.md",
    },
    VerbHelp {
        verb: "incident",
        examples: &[("Collect the last two days", "replctl incident")],
        related: &["events", "check"],
        page: "guides/status.md",
    },
    VerbHelp {
        verb: "verify",
        examples: &[
            (
                "Compare all copies, and repair bad blocks",
                "replctl verify --repair",
            ),
            (
                "Only compare, at 50 MiB per second",
                "replctl verify --rate 50MiB",
            ),
            (
                "Give up the blocks that no node can read",
                "replctl verify --zero-lost",
            ),
        ],
        related: &["dump", "status"],
        page: "guides/operate.md",
    },
    VerbHelp {
        verb: "dump",
        examples: &[
            ("Show the node's metadata", "replctl dump --meta"),
            (
                "With repld stopped, check the stores against their checksums",
                "replctl dump --sums --verify",
            ),
        ],
        related: &["check", "verify"],
        page: "reference/contract.md",
    },
    VerbHelp {
        verb: "demo",
        examples: &[("Run the demonstration", "replctl demo")],
        related: &["init"],
        page: "guides/install.md",
    },
];
