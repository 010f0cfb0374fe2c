//! Codes for what needs a hand, and what they mean. The entries are those of the page that everybody reads, in the same order.

use nbd_server::admin::{Connection, DiskState, Report, Status, Suspended};
use nbd_server::config::Config;

use crate::Failure;
use crate::help::MANUAL_DIR;
use crate::output::{fold, print};

const PAGE: &str = include_str!("../../docs/reference/messages.md");

/// Makes the codes, and how they are written.
macro_rules! codes {
    ($($code:ident $name:literal,)*) => {
        /// What needs a hand.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Code {
            $($code),*
        }

        impl Code {
            const ALL: &[Self] = &[$(Self::$code),*];

            /// As people and scripts see it. These names stay.
            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Self::$code => $name),*
                }
            }
        }
    };
}

codes! {
    NoQuorum "no-quorum",
    Outdated "outdated",
    NoRoom "no-room",
    Inconsistent "inconsistent",
    WrongStore "wrong-store",
    DiskFailed "disk-failed",
    JournalFull "journal-full",
    LostBlocks "lost-blocks",
    Standalone "standalone",
    HostsLost "hosts-lost",
    StaleConfig "stale-config",
    DiskHangs "disk-hangs",
    DiskFull "disk-full",
    FilesGone "files-gone",
    DamagedBlocks "damaged-blocks",
    NotInConfig "not-in-config",
    NoRestart "no-restart",
    StoreMounted "store-mounted",
    DeadMount "dead-mount",
    SocketLost "socket-lost",
    ServiceFailed "service-failed",
    NoAutoFailover "no-auto-failover",
    NotifyFailed "notify-failed",
    Held "held",
    NoAnswer "no-answer",
    OtherSettings "other-settings",
    NoTls "no-tls",
    NoSecret "no-secret",
    BadCertificate "bad-certificate",
    CertificateEnds "certificate-ends",
    OpenSecret "open-secret",
    BadDirectory "bad-directory",
    FileSystem "file-system",
    LittleSpace "little-space",
    NotMounted "not-mounted",
    WrongNode "wrong-node",
    DamagedMeta "damaged-meta",
    WrongJournal "wrong-journal",
    Unreadable "unreadable",
    BadFile "bad-file",
    NotBlank "not-blank",
    TooSmall "too-small",
    InUse "in-use",
    LateWrites "late-writes",
    NoIoUring "no-io-uring",
    LittleMemory "little-memory",
    NotLocked "not-locked",
    FewFiles "few-files",
    JournalSize "journal-size",
    Sandbox "sandbox",
    NoProgram "no-program",
    NoWatchdog "no-watchdog",
    NoSystemd "no-systemd",
    BadAddress "bad-address",
    Unreachable "unreachable",
    Refused "refused",
    OtherVolumes "other-volumes",
    NotConnected "not-connected",
    LostPackets "lost-packets",
}

impl Code {
    /// The code with this name. A later version may report codes that this one lacks.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }
}

/// The codes of a node's state, followed by those of its findings.
pub(crate) fn all_codes(report: &Report, config: &Config) -> Vec<Code> {
    let mut all = codes(report, config);
    let unlisted = (!report.unlisted_nodes.is_empty()).then_some(Code::NotInConfig);
    for code in report
        .findings
        .iter()
        .filter_map(|f| Code::named(&f.code))
        .chain(unlisted)
    {
        if !all.contains(&code) {
            all.push(code);
        }
    }
    all
}

/// What needs a hand, the worst first.
pub(crate) fn codes(status: &Status, config: &Config) -> Vec<Code> {
    let disk = |state| status.volumes.iter().any(|v| v.disk_state == state);
    let strange = status.strange_stores == Some(true);
    let journal = (status.limits.journal.used, status.limits.journal.size);
    // The stores are given what is in it long before.
    let full = matches!(journal, (Some(used), Some(size)) if size > 0 && used >= size / 8 * 7);
    let has = status.volumes.iter().map(|v| (&v.name, v.size));
    let listed = config.volumes.iter().map(|v| (&v.name, v.size_bytes));
    let alone = |connection| connection == Connection::StandAlone;
    let codes = [
        // A node whose disk failed steps aside, and reaches nobody for that reason.
        (Code::DiskFailed, disk(DiskState::Failed)),
        (Code::NoQuorum, status.quorum == Some(false)),
        (Code::WrongStore, strange),
        (
            Code::Inconsistent,
            disk(DiskState::Inconsistent) && !strange,
        ),
        (Code::LostBlocks, status.integrity.lost_blocks > Some(0)),
        (
            Code::Standalone,
            status.peers.iter().any(|p| alone(p.connection)),
        ),
        (Code::Outdated, disk(DiskState::Outdated)),
        (Code::NoRoom, status.resync_lacks_room == Some(true)),
        (Code::JournalFull, full),
        (Code::Held, status.suspended == Suspended::User),
        // A witness has none.
        (
            Code::StaleConfig,
            !status.volumes.is_empty() && !has.eq(listed),
        ),
    ];
    let such = codes.into_iter().filter(|(_, is)| *is);
    such.map(|(code, _)| code).collect()
}

/// The codes of the page, each with its entry.
fn entries() -> impl Iterator<Item = (&'static str, &'static str)> {
    let sections = PAGE.split("\n## ").skip(1);
    sections.filter_map(|section| section.split_once('\n'))
}

/// Says how to read about some codes; nothing if there are none.
pub(crate) fn hint(codes: &[Code]) -> String {
    let names: Vec<_> = codes.iter().map(|code| code.name()).collect();
    if names.is_empty() {
        return String::new();
    }
    format!("  what to do: replctl explain {}\n", names.join(" "))
}

/// Converts an entry from Markdown to plain text, with one line for each paragraph.
fn for_terminal(entry: &str) -> String {
    let text = entry.trim().replace("**", "").replace('`', "");
    let paragraphs = text.split("\n\n").map(|paragraph| match paragraph {
        commands if commands.starts_with("    ") => commands.to_owned(),
        prose => spell_out_links(&prose.replace('\n', " ")),
    });
    paragraphs.collect::<Vec<_>>().join("\n\n")
}

/// Replaces each Markdown link with a command or a path that works from a shell.
///
/// The text of a link to another page must be the heading that it leads to.
fn spell_out_links(mut text: &str) -> String {
    let mut out = String::new();
    while let Some((before, after)) = text.split_once("](")
        && let Some((before, title)) = before.rsplit_once('[')
        && let Some((target, rest)) = after.split_once(')')
    {
        out += before;
        out += &match target.split_once('#').unwrap_or((target, "")) {
            ("", code) => format!("replctl explain {code}"),
            (page, _) => match page.strip_prefix("../") {
                Some(page) => format!("\"{title}\" in {MANUAL_DIR}/{page}"),
                None => format!("\"{title}\" in {MANUAL_DIR}/reference/{page}"),
            },
        };
        text = rest;
    }
    out + text
}

/// Prints the entry of each code, with the names that a config has.
pub(crate) fn explain(codes: &[String], config: Option<&Config>) -> Result<(), Failure> {
    let mut out = Vec::new();
    for code in codes {
        // As status writes states, too.
        let wanted = code.to_lowercase().replace([' ', '_'], "-");
        let Some((code, text)) = entries().find(|(code, _)| *code == wanted) else {
            let known: Vec<_> = entries().map(|(code, _)| code).collect();
            let text = format!(
                "there is no code {code}; the codes are {}",
                known.join(", ")
            );
            return Err(Failure::Usage(text));
        };
        out.extend([code.to_owned(), for_terminal(text)]);
    }
    let mut text = out.join("\n\n");
    if let Some(config) = config {
        text = text.replace("RESOURCE", &config.resource);
        if let [only] = config.volumes.as_slice() {
            text = text.replace("VOLUME", &only.name);
        }
    }
    print(&fold(&text)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "resource = \"r\"\njournal = { size = \"16MiB\" }\nvolume = [{ name = \"db\", size = \"8GiB\" }]\n\
        [[node]]\nname = \"a\"\naddress = \"127.0.0.1:7001\"\ndata_dir = \"/d\"\nrun_dir = \"/r\"\n";

    #[test]
    fn every_code_has_an_entry_and_every_entry_a_code() {
        let codes: Vec<_> = Code::ALL.iter().map(|code| code.name()).collect();
        let listed: Vec<_> = entries().map(|(code, _)| code).collect();
        assert_eq!(listed, codes);
        for (code, text) in entries() {
            assert!(
                text.contains("**Action:**"),
                "{code} does not say what to type"
            );
            assert!(
                text.contains("**Data:**"),
                "{code} omits the effect on the data"
            );
        }
    }

    #[test]
    fn links_become_commands_and_installed_paths() {
        let entry =
            "Under `[tls]`, read [`held`](#held),\n[A b](../guides/x.md#a-b) (or [C](y.md)).";
        assert_eq!(
            for_terminal(entry),
            format!(
                "Under [tls], read replctl explain held, \"A b\" in {MANUAL_DIR}/guides/x.md \
                 (or \"C\" in {MANUAL_DIR}/reference/y.md)."
            )
        );
    }

    #[test]
    fn every_printed_reference_names_a_heading_of_the_manual() {
        let docs = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
        let mut references = 0;
        for (code, entry) in entries() {
            let text = for_terminal(entry);
            assert!(!text.contains("]("), "{code} prints Markdown: {text}");
            let parts: Vec<_> = text.split(&format!("\" in {MANUAL_DIR}/")).collect();
            for (before, after) in parts.iter().zip(&parts[1..]) {
                let (_, title) = before.rsplit_once('"').expect("a quoted heading");
                let (page, _) = after.split_once(".md").expect("a page");
                let page = std::fs::read_to_string(docs.join(format!("{page}.md"))).expect(page);
                assert!(
                    page.contains(&format!("# {title}\n")),
                    "{code}: no heading {title}"
                );
                references += 1;
            }
        }
        assert!(references > 0);
    }

    #[test]
    fn a_warning_in_bold_precedes_every_command_that_can_lose_data() {
        let dangerous = [
            "--force",
            "--wipe",
            "--seed",
            "invalidate",
            "confirm-stopped",
        ];
        for (code, entry) in entries() {
            let paragraphs: Vec<_> = entry.split("\n\n").collect();
            for (prose, commands) in paragraphs.iter().zip(&paragraphs[1..]) {
                if commands.starts_with("    ") && dangerous.iter().any(|d| commands.contains(d)) {
                    let prose = prose.replace("**Action:**", "");
                    assert!(prose.contains("**"), "{code}: no warning before {commands}");
                }
            }
        }
    }

    /// What a node says that runs is said of healthy clusters too.
    #[test]
    fn nothing_that_status_tells_people_to_read_wipes_a_node() {
        let last = Code::ALL.iter().position(|code| *code == Code::Held);
        for code in &Code::ALL[..=last.expect("the last one of a node that runs")] {
            let entry = entries().find(|(name, _)| *name == code.name());
            let (name, text) = entry.expect("an entry");
            assert!(!text.contains("--wipe"), "{name}");
        }
    }

    #[test]
    fn every_state_of_a_node_that_needs_a_hand_has_a_code() {
        let config = Config::parse("r.toml".as_ref(), NODE).expect("a config");
        let well = crate::status::example();
        assert_eq!(codes(&well, &config), []);
        type Change = fn(&mut Status);
        let changes: [(Code, Change); 11] = [
            (Code::NoQuorum, |s| s.quorum = Some(false)),
            (Code::DiskFailed, |s| {
                s.volumes[0].disk_state = DiskState::Failed
            }),
            (Code::WrongStore, |s| {
                s.volumes[0].disk_state = DiskState::Inconsistent;
                s.strange_stores = Some(true);
            }),
            (Code::Inconsistent, |s| {
                s.volumes[0].disk_state = DiskState::Inconsistent
            }),
            (Code::LostBlocks, |s| s.integrity.lost_blocks = Some(1)),
            (Code::Standalone, |s| {
                s.peers[1].connection = Connection::StandAlone
            }),
            (Code::Outdated, |s| {
                s.volumes[0].disk_state = DiskState::Outdated
            }),
            (Code::NoRoom, |s| s.resync_lacks_room = Some(true)),
            (Code::JournalFull, |s| {
                s.limits.journal.used = s.limits.journal.size
            }),
            (Code::Held, |s| s.suspended = Suspended::User),
            (Code::StaleConfig, |s| s.volumes[0].size *= 2),
        ];
        for (code, change) in changes {
            let mut status = well.clone();
            change(&mut status);
            assert_eq!(codes(&status, &config), [code]);
        }
        let mut aside = well;
        aside.volumes[0].disk_state = DiskState::Failed;
        aside.quorum = Some(false);
        let first = codes(&aside, &config).first().copied();
        assert_eq!(first, Some(Code::DiskFailed), "the others are well");
    }
}
