use std::collections::BTreeSet;
use std::path::Path;

use super::*;

fn named(name: &str) -> &'static Profile {
    all().find(|profile| profile.name == name).unwrap()
}

#[test]
fn each_name_is_used_once_and_databases_start_first() {
    let names = BTreeSet::from_iter(all().map(|profile| profile.name));
    assert_eq!(names.len(), all().count());
    assert!(all().is_sorted_by_key(|profile| !profile.is_database));
}

#[test]
fn root_runs_no_program_of_a_server() {
    for profile in all() {
        let asked = profile
            .places
            .sources
            .iter()
            .flat_map(|source| match source {
                Source::Options { command, .. } | Source::Running(command) => Some(command[0]),
                Source::File(_) | Source::PostgresqlCluster => None,
            });
        let counters = profile.phone.iter().map(|phone| phone.count_command[0]);
        let versions = profile.programs.iter().map(|program| program.name);
        // PHP's settings belong to root.
        for name in asked
            .chain(counters)
            .chain(versions)
            .filter(|name| *name != "php")
        {
            let own = profile.account.as_ref().unwrap();
            assert_eq!(runner(name).expect(name).0.name, own.name, "{name}");
        }
    }
}

/// The probe starts without asking systemd for the unit's program.
#[test]
fn servers_that_share_a_unit_share_their_probe() {
    for profile in all() {
        for unit in profile
            .units
            .iter()
            .map(|name| name.pattern().replace('*', "1"))
        {
            assert!(profile.has_unit(&unit), "{unit}");
            assert!(
                candidates(&unit).all(|other| other.probe == profile.probe),
                "{unit}"
            );
        }
    }
}

#[test]
fn the_pooled_facts_are_those_of_0_4_0() {
    let line = |profile: &Profile| {
        let pooled = profile.pooled.as_ref()?;
        let lists: [&[&str]; 6] = [
            pooled.unit_prefixes,
            &Vec::from_iter(profile.programs.iter().map(|program| program.name)),
            &Vec::from_iter(profile.job_account()),
            profile.settings,
            pooled.host_settings,
            pooled.media,
        ];
        Some(lists.map(|list| list.join(" ")).join("|"))
    };
    let released = [
        "apache2 httpd|||/etc/apache2/envvars /etc/apache2/sites-enabled /etc/httpd/conf.d||",
        "asterisk freepbx|asterisk|asterisk|\
         /etc/default/asterisk /etc/sysconfig/asterisk /etc/freepbx.conf|\
         /etc/logrotate.d/asterisk /etc/amportal.conf|\
         /usr/share/asterisk/sounds /usr/share/asterisk/moh /usr/share/asterisk/keys",
        "freepbx|php|asterisk|||",
        "freeswitch|freeswitch|freeswitch|||",
        "mariadb mysql|mariadbd||\
         /etc/mysql/my.cnf /etc/mysql/conf.d /etc/mysql/mariadb.conf.d /etc/my.cnf /etc/my.cnf.d||",
        "postgresql|postgres psql||||",
    ];
    assert_eq!(
        Vec::from_iter(BTreeSet::from_iter(all().filter_map(line))),
        released
    );
}

#[test]
fn a_unit_names_its_release_of_postgres() {
    let releases = program("postgres").unwrap().1.releases.as_ref().unwrap();
    for (unit, path) in [
        ("postgresql@15-main", "/usr/lib/postgresql/15/bin/postgres"),
        ("postgresql-9.6", "/usr/pgsql-9.6/bin/postgres"),
        ("postgresql@..-main", ""),
        ("postgresql", ""),
    ] {
        let found = releases.path_for(&format!("{unit}.service"));
        assert_eq!(found.unwrap_or_default(), path);
    }
}

#[test]
fn answers_and_settings_name_directories_and_files() {
    let text = "  Spool directory:   /a b\n  ASTDB:  /db/astdb\nastlogdir => /log ; x\n;astagidir => /no\nastmoddir => /no";
    assert_eq!(
        named("Asterisk").places.parse(text),
        ["/a b", "/db", "/log"].map(Path::new)
    );
    let text = "datadir\t/data/\nlog_bin\tON\ninnodb_undo_directory\t./\n--log-bin=/logs/bin";
    assert_eq!(
        named("MariaDB").places.parse(text),
        ["/data", "/logs"].map(Path::new)
    );
}

#[test]
fn each_database_has_a_probe() {
    assert!(all().all(|profile| profile.is_database == profile.probe.is_some()));
    let probe = named("MariaDB").probe.as_ref().unwrap();
    assert!(probe.is_answered_at("mysqld.sock") && !probe.is_answered_at("mysqlx.sock"));
}

#[test]
fn the_program_decides_between_mysql_and_mariadb() {
    let both = ["mariadbd", "mysqld"];
    for (unit, started, installed, name) in [
        ("mysql.service", "mysqld", &both[..], "MySQL"),
        ("mysql.service", "mariadbd", &both, "MariaDB"),
        ("mysql.service", "sh", &both, "MariaDB"),
        ("mysqld.service", "mysqld_safe", &["mysqld"], "MySQL"),
        ("mariadb.service", "mysqld", &["mysqld"], "MariaDB"),
    ] {
        let found = choose(unit, started, |name| installed.contains(&name));
        assert_eq!(found.unwrap().name, name, "{unit} {started}");
    }
}

#[test]
fn each_early_update_of_mysql_8_is_a_release() {
    let release = |version| program("mysqld").unwrap().1.rule.release(version);
    let rising = ["5.7.44", "8.0.33", "8.0.34", "8.0.35", "8.4.0"].map(release);
    assert!(rising.is_sorted_by(|older, newer| older < newer));
    assert_eq!(release("8.0.35"), release("8.0.42-0ubuntu0.22.04.1"));
    assert_eq!(release("8.4.0"), release("8.4.2"));
}

#[test]
fn redis_names_its_directory_without_an_equals_sign() {
    let text = "# dir /no\ndir ./\ndir \"/data/my redis\"\nlogfile /log/x";
    assert_eq!(
        named("Redis").places.parse(text),
        [Path::new("/data/my redis")]
    );
}

#[test]
fn a_commit_log_is_known_by_its_name() {
    for (path, is_log) in [
        ("/var/lib/mysql/ib_logfile0", true),
        ("/var/lib/mysql/#innodb_redo/#ib_redo12_tmp", true),
        ("/srv/db/pg_wal/00000001000000000000000A", true),
        ("/srv/db/pg_wal/archive_status/00000001.done", false),
        ("/var/lib/mysql/old_ib_logfile0", false),
        ("/var/lib/mysql/ib_logfiles/table.ibd", false),
    ] {
        assert_eq!(is_commit_log(path), is_log, "{path}");
    }
}
