//! MariaDB.

use std::time::Duration;

use crate::durability::{CommitSetting, Durability};
use crate::{
    Account, Joins, OtherRelease, Owner, Places, Pooled, Probe, Profile, Program, Question, Runner,
    Source, UnitName, VersionRule,
};

pub(super) const OPTION_FILES: &[&str] = &["/etc/my.cnf", "/etc/my.cnf.d", "/etc/mysql"];

pub(super) const MARIADB: Profile = Profile {
    name: "MariaDB",
    units: &[
        UnitName::Exact("mariadb.service"),
        UnitName::Exact("mysql.service"),
        UnitName::Exact("mysqld.service"),
    ],
    joins: Joins::IfInUse,
    is_database: true,
    processes: &["mariadbd", "mysqld"],
    account: Some(Account {
        name: "mysql",
        has_jobs: false,
        runners: &[Runner {
            programs: &["mariadbd", "mariadb", "my_print_defaults"],
            owners: &[Owner::NotRoot("/etc/mysql")],
        }],
    }),
    directories: &["/var/lib/mysql", "/var/lib/mariadb"],
    places: Places {
        sources: &[
            Source::Running(&[
                "mariadb",
                // Without this, the client would take the name of the login session.
                "--user=mysql",
                "--protocol=socket",
                "--host=localhost",
                "-NBe",
                "SHOW GLOBAL VARIABLES",
            ]),
            Source::Options {
                command: &["my_print_defaults", "--mysqld"],
                reads: OPTION_FILES,
            },
        ],
        are_settings_local: true,
        directory_keys: &[
            "datadir",
            "innodb_data_home_dir",
            "innodb_log_group_home_dir",
            "innodb_undo_directory",
            "aria_log_dir_path",
        ],
        file_keys: &["log_bin", "log_bin_basename", "log_bin_index", "relay_log"],
        ..Places::NONE
    },
    durability: Durability {
        sources: &[Source::Options {
            command: &[
                "my_print_defaults",
                "mysqld",
                "server",
                "mariadb",
                "mariadbd",
            ],
            reads: OPTION_FILES,
        }],
        include_key: None,
        place: "under [mysqld] on each host",
        settings: &[
            CommitSetting {
                advised: "innodb_flush_log_at_trx_commit = 1",
                lossy: &["0", "2"],
            },
            CommitSetting {
                advised: "innodb_flush_method = O_DIRECT",
                lossy: &["nosync", "littlesync"],
            },
            CommitSetting {
                advised: "default_storage_engine = InnoDB",
                lossy: &["myisam", "memory"],
            },
        ],
    },
    commit_logs: &["ib_logfile"],
    database_marks: &["ibdata1", "aria_log_control"],
    large_page_marks: &["ibdata1"],
    settings: &[
        "/etc/mysql/my.cnf",
        "/etc/mysql/conf.d",
        "/etc/mysql/mariadb.conf.d",
        "/etc/my.cnf",
        "/etc/my.cnf.d",
    ],
    shared_settings: &["/etc/mysql"],
    programs: &[Program {
        hides_name: true,
        ..Program::new(
            "mariadbd",
            "--version",
            VersionRule::new(2, OtherRelease::Converts),
        )
    }],
    pooled: Pooled::with_units(&["mariadb", "mysql"]),
    probe: Some(Probe {
        question: Question::MysqlPing,
        period: Duration::from_secs(10),
        sockets: &["mysql", "maria"],
        other_sockets: &["mysqlx"],
    }),
    ..Profile::EMPTY
};
