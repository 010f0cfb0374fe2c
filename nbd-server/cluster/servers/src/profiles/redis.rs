//! Redis. It is often only a cache, or serves other programs, so it moves only on request.

use std::time::Duration;

use crate::durability::{CommitSetting, Durability};
use crate::{
    Account, Joins, Owner, Places, Probe, Profile, Program, Question, Runner, Source, UnitName,
    VersionRule,
};

const CONFIG: &str = "/etc/redis/redis.conf";
const RHEL_8_CONFIG: &str = "/etc/redis.conf";

pub(super) const REDIS: Profile = Profile {
    name: "Redis",
    units: &[
        UnitName::Exact("redis-server.service"),
        UnitName::Exact("redis.service"),
    ],
    joins: Joins::IfNamed,
    is_database: true,
    processes: &["redis-server"],
    account: Some(Account {
        name: "redis",
        has_jobs: false,
        runners: &[Runner {
            programs: &["redis-server"],
            owners: &[Owner::NotRoot("/etc/redis")],
        }],
    }),
    directories: &["/var/lib/redis"],
    places: Places {
        sources: &[Source::File(CONFIG), Source::File(RHEL_8_CONFIG)],
        are_settings_local: true,
        separators: &[' ', '\t'],
        directory_keys: &["dir"],
        ..Places::NONE
    },
    durability: Durability {
        sources: &[Source::File(CONFIG), Source::File(RHEL_8_CONFIG)],
        include_key: Some("include"),
        place: "in redis.conf on each host; first run redis-cli config set appendonly yes \
                appendfsync always, or the next start loses all keys",
        settings: &[
            CommitSetting {
                advised: "appendonly yes",
                lossy: &["", "no"],
            },
            CommitSetting {
                advised: "appendfsync always",
                lossy: &["", "no", "everysec"],
            },
            CommitSetting {
                advised: "no-appendfsync-on-rewrite no",
                lossy: &["yes"],
            },
        ],
    },
    settings: &[CONFIG, RHEL_8_CONFIG],
    programs: &[Program::new(
        "redis-server",
        "--version",
        VersionRule::USUAL,
    )],
    probe: Some(Probe {
        // A server with a password answers with an error, which is a sign of life too.
        question: Question::Bytes(b"PING\r\n"),
        period: Duration::from_secs(10),
        sockets: &["redis"],
        other_sockets: &[],
    }),
    ..Profile::EMPTY
};
