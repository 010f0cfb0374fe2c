//! Asterisk, by itself and as FreePBX runs it.

use crate::{
    Account, Firewall, Licences, OtherRelease, Owner, Phone, PhoneProtocol, Places, Pooled,
    Profile, Program, Runner, Source, Ties, UnitName, VersionRule,
};

/// Asterisk's own unit.
pub const UNIT: &str = "asterisk.service";
/// The unit whose `fwconsole` starts Asterisk.
pub const FREEPBX_UNIT: &str = "freepbx.service";
/// The server, which is also the client of its console.
pub const PROGRAM: &str = "asterisk";
/// The default config.
pub const CONFIG: &str = "/etc/asterisk/asterisk.conf";
/// The console's socket. Only the account that runs the server may use it.
pub const SOCKET: &str = "/run/asterisk/asterisk.ctl";
/// The console's command that counts the calls.
pub const COUNT_COMMAND: &str = "core show channels";

const SETTINGS_DIR: &str = "/etc/asterisk";
/// The log directory has the call records in CSV and SQLite files, and the queue log. Debian keeps a
/// site's own scripts and prompts below `/usr`. Only FreePBX has the last two.
const DIRECTORIES: &[&str] = &[
    SETTINGS_DIR,
    "/var/lib/asterisk",
    "/var/spool/asterisk",
    "/var/log/asterisk",
    "/usr/share/asterisk/agi-bin",
    "/usr/local/share/asterisk/sounds",
    "/var/www/html",
    "/tftpboot",
];

pub(super) const ASTERISK: Profile = Profile {
    name: "Asterisk",
    units: &[UnitName::Exact(UNIT)],
    account: Some(Account {
        name: "asterisk",
        has_jobs: true,
        runners: &[Runner {
            programs: &[PROGRAM],
            owners: &[
                Owner::Socket(SOCKET),
                Owner::NotRoot(SETTINGS_DIR),
                Owner::NotRoot(CONFIG),
            ],
        }],
    }),
    directories: DIRECTORIES.split_at(DIRECTORIES.len() - 2).0,
    places: Places {
        sources: &[
            Source::Running(&[PROGRAM, "-rx", "core show settings"]),
            Source::File(CONFIG),
            Source::File("/etc/amportal.conf"),
        ],
        comments: &[';'],
        directory_keys: &[
            "Configuration directory",
            "Spool directory",
            "Log directory",
            "VarLib directory",
            "Data directory",
            "IAX2 Keys directory",
            "AGI Scripts directory",
            "astetcdir",
            "astspooldir",
            "astlogdir",
            "astvarlibdir",
            "astdatadir",
            "astdbdir",
            "astkeydir",
            "astagidir",
            "AMPWEBROOT",
            "MIXMON_DIR",
        ],
        file_keys: &["ASTDB"],
        ..Places::NONE
    },
    settings: &[
        "/etc/default/asterisk",
        "/etc/sysconfig/asterisk",
        "/etc/freepbx.conf",
    ],
    // A FreePBX can also run with Asterisk's own unit.
    carried_settings: &[
        ("/etc/freepbx.conf", "FreePBX's settings"),
        ("/etc/amportal.conf", "FreePBX's settings"),
    ],
    ties: Ties {
        licences: &[
            Licences::at("/etc/sangoma"),
            Licences::at("/etc/schmooze"),
            Licences {
                directory: "/var/lib/asterisk/licenses",
                local: "/etc/asterisk-licenses",
            },
        ],
        // Source: `drivers/Iptables.class.php` of FreePBX/firewall.
        firewall: Some(Firewall {
            flag_file: "/etc/asterisk/firewall.enabled",
            trusted_chain: "zone-trusted",
            trust_command: "fwconsole firewall add trusted",
            start_command: "fwconsole firewall start",
        }),
        ..Ties::NONE
    },
    programs: &[Program::new(
        PROGRAM,
        "-V",
        VersionRule::new(1, OtherRelease::MayDiffer),
    )],
    pooled: Some(Pooled {
        unit_prefixes: &["asterisk", "freepbx"],
        host_settings: &["/etc/logrotate.d/asterisk", "/etc/amportal.conf"],
        media: &[
            "/usr/share/asterisk/sounds",
            "/usr/share/asterisk/moh",
            "/usr/share/asterisk/keys",
        ],
    }),
    phone: Some(Phone {
        key: "asterisk",
        protocol: PhoneProtocol::Asterisk,
        sip_port: 5060,
        count_command: [PROGRAM, "-rx", COUNT_COMMAND],
        pjsip_directory: Some(SETTINGS_DIR),
        can_recover_calls: false,
    }),
    ..Profile::EMPTY
};

/// Sources: `sng_freepbx_debian_install.sh`, the installer of FreePBX 17, and
/// `installlib/installcommand.class.php` of FreePBX/framework.
pub(super) const FREEPBX: Profile = Profile {
    name: "FreePBX",
    units: &[UnitName::Exact(FREEPBX_UNIT)],
    companions: &["apache2.service", "httpd.service", "tftpd-hpa.service"],
    starters: &[UNIT],
    processes: &[PROGRAM],
    directories: DIRECTORIES,
    // Asterisk's settings and version are compared too, because its prefixes include this unit.
    settings: &[],
    carried_settings: &[
        ("/etc/apache2/pki", "the web interface's certificate"),
        ("/etc/httpd/pki", "the web interface's certificate"),
    ],
    programs: &[Program::new("php", "-v", VersionRule::USUAL)],
    pooled: Pooled::with_units(&["freepbx"]),
    ..ASTERISK
};
