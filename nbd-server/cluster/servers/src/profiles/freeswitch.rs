//! FreeSWITCH. Source: `debian/freeswitch-systemd.freeswitch.service` of signalwire/freeswitch.

use crate::{
    Account, FrontEnd, Owner, Phone, PhoneProtocol, Pooled, Profile, Program, Runner, Ties,
    UnitName, VersionRule,
};

/// The server's unit.
pub const UNIT: &str = "freeswitch.service";
/// The directory of the XML settings.
pub const SETTINGS_DIR: &str = "/etc/freeswitch";
/// The directory of the SQLite files.
pub const DATABASE_DIR: &str = "/var/lib/freeswitch/db";
/// The console's command that counts the calls. Each phone that rings counts as one more.
pub const COUNT_COMMAND: &str = "show calls count";
/// FusionPBX's settings. Source: `debian/resources/fusionpbx` of fusionpbx/fusionpbx-install.sh.
pub const FUSIONPBX_CONFIG: &str = "/etc/fusionpbx/config.conf";
/// The directory from which FusionPBX serves gateways, ACLs, passwords and the dial plan.
pub const FUSIONPBX_CACHE: &str = "/var/cache/fusionpbx";
/// The directory to which FusionPBX uploads hold music.
pub const MUSIC_DIR: &str = "/usr/share/freeswitch/sounds/music";

const STATE_DIR: &str = "/var/lib/freeswitch";

pub(super) const FREESWITCH: Profile = Profile {
    name: "FreeSWITCH",
    units: &[UnitName::Exact(UNIT)],
    // Source: the folders `resources/service/debian` of fusionpbx/fusionpbx 5.5.
    front_end: Some(FrontEnd {
        config: FUSIONPBX_CONFIG,
        workers: &[
            // The last three workers connect to this one, and it does not report when it is ready.
            "websockets.service",
            "event_guard.service",
            "xml_cdr.service",
            "email_queue.service",
            "fax_queue.service",
            "system_status.service",
            "active_calls.service",
            "active_conferences.service",
        ],
        directories: &[MUSIC_DIR],
    }),
    account: Some(Account {
        name: "freeswitch",
        has_jobs: true,
        runners: &[
            Runner {
                programs: &["freeswitch"],
                owners: &[Owner::NotRoot(SETTINGS_DIR)],
            },
            Runner {
                programs: &["fs_cli"],
                owners: &[
                    Owner::ClientSettings("/root/.fs_cli_conf"),
                    Owner::ClientSettings("/etc/fs_cli.conf"),
                    Owner::NotRoot(SETTINGS_DIR),
                ],
            },
            Runner {
                programs: &["sqlite3"],
                owners: &[Owner::NotRoot(STATE_DIR), Owner::NotRoot(DATABASE_DIR)],
            },
        ],
    }),
    database_marks: &["core.db"],
    directories: &[
        SETTINGS_DIR,
        STATE_DIR,
        "/var/log/freeswitch",
        "/usr/share/freeswitch/scripts",
    ],
    carried_settings: &[(FUSIONPBX_CONFIG, "FusionPBX's settings")],
    ties: Ties {
        caches: &[FUSIONPBX_CACHE],
        ..Ties::NONE
    },
    programs: &[Program::new("freeswitch", "-version", VersionRule::USUAL)],
    pooled: Pooled::with_units(&["freeswitch"]),
    phone: Some(Phone {
        key: "freeswitch",
        protocol: PhoneProtocol::Freeswitch,
        sip_port: 5060,
        count_command: ["fs_cli", "-x", COUNT_COMMAND],
        pjsip_directory: None,
        can_recover_calls: true,
    }),
    ..Profile::EMPTY
};
