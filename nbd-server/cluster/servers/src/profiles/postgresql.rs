//! PostgreSQL. Its packages differ in their units and directories.

use std::time::Duration;

use crate::durability::{CommitSetting, Durability};
use crate::{
    Account, Joins, OtherRelease, Owner, Places, Pooled, Probe, Profile, Program, Question,
    Releases, Runner, Source, UnitName, VersionRule,
};

/// The server answers this request for TLS with one byte, and a client may leave after that.
const SSL_REQUEST: &[u8] = &[0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

const POSTGRESQL: Profile = Profile {
    name: "PostgreSQL",
    joins: Joins::IfInUse,
    is_database: true,
    processes: &["postgres", "postmaster"],
    account: Some(Account {
        name: "postgres",
        has_jobs: false,
        runners: &[Runner {
            programs: &["postgres", "psql", "pg_conftool"],
            owners: &[Owner::NotRoot("/etc/postgresql")],
        }],
    }),
    places: Places {
        sources: &[Source::PostgresqlCluster],
        ..Places::NONE
    },
    durability: Durability {
        sources: &[Source::Running(&[
            "psql",
            "-XAtw",
            "-F=",
            "-c",
            "SELECT name, setting FROM pg_settings",
        ])],
        include_key: None,
        place: "with ALTER SYSTEM, and reload",
        settings: &[
            CommitSetting {
                advised: "fsync = on",
                lossy: &["off"],
            },
            CommitSetting {
                advised: "synchronous_commit = on",
                lossy: &["off"],
            },
            CommitSetting {
                advised: "full_page_writes = on",
                lossy: &["off"],
            },
        ],
    },
    // The name of a segment begins with its timeline, in eight digits.
    commit_logs: &["pg_wal/0000"],
    database_marks: &["PG_VERSION"],
    programs: &[
        Program {
            releases: Some(Releases {
                paths: &[
                    ("postgresql@", "/usr/lib/postgresql/{}/bin/postgres"),
                    ("postgresql-", "/usr/pgsql-{}/bin/postgres"),
                ],
                directory: "/usr/lib/postgresql",
            }),
            ..Program::new(
                "postgres",
                "--version",
                VersionRule::new(1, OtherRelease::Refuses),
            )
        },
        // A host with an older `repld` reports only the version of the client.
        Program {
            stands_in_for: Some("postgres"),
            ..Program::new(
                "psql",
                "--version",
                VersionRule::new(1, OtherRelease::MayDiffer),
            )
        },
    ],
    pooled: Pooled::with_units(&["postgresql"]),
    probe: Some(Probe {
        question: Question::Bytes(SSL_REQUEST),
        // The server starts a process for each question.
        period: Duration::from_secs(30),
        sockets: &[".s.PGSQL."],
        other_sockets: &[],
    }),
    ..Profile::EMPTY
};

/// Debian has one instance for each database cluster, and `postgresql.service` only starts them.
pub(super) const DEBIAN: Profile = Profile {
    units: &[UnitName::Instances("postgresql@")],
    starters: &["postgresql.service"],
    directories: &["/etc/postgresql", "/var/lib/postgresql"],
    ..POSTGRESQL
};

pub(super) const RHEL: Profile = Profile {
    name: "PostgreSQL (RHEL)",
    units: &[UnitName::Exact("postgresql.service")],
    directories: &["/var/lib/pgsql"],
    ..POSTGRESQL
};

/// The PostgreSQL project's own packages for RHEL have one unit for each release.
pub(super) const PGDG: Profile = Profile {
    name: "PostgreSQL (PGDG)",
    units: &[UnitName::Numbered("postgresql-")],
    ..RHEL
};
