//! MySQL 8. It shares the names of its units with MariaDB, so the unit's program decides.

use super::mariadb::{MARIADB, OPTION_FILES};
use crate::{
    Account, OtherRelease, Owner, Places, Profile, Program, Runner, Source, UnitName, VersionRule,
};

/// Source: "Downgrading MySQL" in its manual. No version before 8.0.35 opens the files of a later
/// update.
const VERSIONS: VersionRule = VersionRule {
    single_updates: Some([[8, 0, 0], [8, 0, 35]]),
    ..VersionRule::new(2, OtherRelease::Converts)
};

pub(super) const MYSQL: Profile = Profile {
    name: "MySQL",
    units: &[
        UnitName::Exact("mysql.service"),
        UnitName::Exact("mysqld.service"),
    ],
    processes: &["mysqld"],
    account: Some(Account {
        name: "mysql",
        has_jobs: false,
        runners: &[Runner {
            programs: &["mysqld", "my_print_defaults"],
            owners: &[Owner::NotRoot("/etc/mysql")],
        }],
    }),
    // Encrypted tables cannot be opened without the keyring.
    directories: &[
        "/var/lib/mysql",
        "/var/lib/mysql-files",
        "/var/lib/mysql-keyring",
    ],
    places: Places {
        // The server's account has no login, so the running server is not asked.
        sources: &[Source::Options {
            command: &["my_print_defaults", "mysqld", "server"],
            reads: OPTION_FILES,
        }],
        directory_keys: &[
            "datadir",
            "innodb_data_home_dir",
            "innodb_log_group_home_dir",
            "innodb_undo_directory",
            "innodb_doublewrite_dir",
        ],
        file_keys: &["log_bin", "log_bin_index", "relay_log", "keyring_file_data"],
        ..MARIADB.places
    },
    commit_logs: &["ib_logfile", "#innodb_redo/#ib_redo"],
    database_marks: &["ibdata1"],
    large_page_marks: &["ibdata1"],
    // MariaDB's prefixes include these units, so `my.cnf` and `conf.d` are compared too.
    settings: &["/etc/mysql/mysql.conf.d"],
    // Ubuntu gives each host its own password, and the account is in the replicated database.
    carried_settings: &[(
        "/etc/mysql/debian.cnf",
        "the login of log rotation and dumps",
    )],
    programs: &[Program {
        hides_name: true,
        ..Program::new("mysqld", "--version", VERSIONS)
    }],
    pooled: None,
    ..MARIADB
};
