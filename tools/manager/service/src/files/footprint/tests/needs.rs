//! Two hosts share one directory, so a test changes the files between a survey and a comparison.

use std::fs;

use repl_cluster::admin::Problem;
use repl_testing::assert_contains;

use super::*;

struct World {
    cluster: repl_testing::Site,
    dir: tempfile::TempDir,
    service: ServiceConfig,
    last: Footprint,
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let service = ServiceConfig {
            units: vec!["no-such.service".into()],
            compare: vec![dir.path().into()],
            carry: vec![dir.path().join("tls")],
            ..ServiceConfig::default()
        };
        Self {
            cluster: repl_testing::Site::new("ab"),
            dir,
            service,
            last: Footprint::default(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// `~` stands for the directory, here and in the findings.
    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(
            self.path(name),
            text.replace('~', self.dir.path().to_str().unwrap()),
        )
        .unwrap();
    }

    fn remove(&self, name: &str) {
        fs::remove_dir_all(self.path(name)).unwrap();
    }

    fn site(&self, host: usize) -> Site<'_> {
        Site {
            node: &self.cluster.config.nodes[host],
            service: &self.service,
        }
    }

    fn shown(&self, findings: &[Problem]) -> String {
        let text = String::from_iter(findings.iter().map(|finding| format!("{finding:?}")));
        text.replace(self.dir.path().to_str().unwrap(), "~")
    }

    /// Returns the findings of the active host. Each use is a name, and `r`, `w` or both.
    fn survey(&mut self, host: usize, uses: &[(&str, &str)]) -> String {
        let sightings = uses.iter().map(|(name, mode)| {
            let sighting = Sighting {
                program: "pbx".into(),
                is_read: mode.contains('r'),
                is_written: mode.contains('w'),
            };
            (self.path(name), sighting)
        });
        let watch = PathWatch::default();
        self.last = Examiner {
            units: ServiceUnits::without_members(&self.site(host).service.units),
            ..Examiner::default()
        }
        .footprint(self.site(host), &self.last, sightings.collect(), &watch);
        self.shown(
            &self
                .last
                .findings(&self.cluster.config, self.site(host), None, &watch),
        )
    }

    fn compare(&self) -> String {
        let mut examiner = Examiner::default();
        examiner.neighbours.top = self.path("etc");
        self.shown(&examiner.compare(
            &self.cluster.config,
            self.site(1),
            &self.last,
            &PathWatch::default(),
        ))
    }
}

#[test]
fn a_cache_stands_for_its_source_and_a_library_is_copied_whole() {
    let mut world = World::new();
    let cache = "site-packages/crm/__pycache__/api.cpython-311.opt-1.pyc";
    world.write(cache, "");
    world.write("site-packages/crm/api.py", "");
    world.survey(0, &[(cache, "w")]);
    world.remove("site-packages/crm");
    assert_contains(
        &world.compare(),
        &[
            "crm/api.py (used by pbx, missing",
            "rsync -aRK ~/site-packages/crm ",
        ],
    );
}

#[test]
fn a_written_directory_is_needed_without_its_dated_levels_until_it_is_deleted() {
    let mut world = World::new();
    world.write("export/2027/01/calls", "");
    world.survey(0, &[("export/2027/01/calls", "w")]);
    world.remove("export/2027");
    assert_eq!(world.compare(), "");
    world.remove("export");
    assert_contains(
        &world.compare(),
        &[
            "Degraded",
            "~/export (written by pbx, missing)",
            "install -d",
        ],
    );
    for _ in 0..2 {
        assert_contains(&world.survey(1, &[]), &["on pbx-b", "~/export"]);
    }
    world.service.local = vec![world.path("export")];
    assert!(!world.survey(1, &[]).contains("Degraded"));
    assert_eq!(world.survey(0, &[]), "");
}

#[test]
fn a_job_needs_the_directory_of_its_output_unless_it_creates_that() {
    let mut world = World::new();
    fs::create_dir(world.path("out")).unwrap();
    for (text, count) in [
        ("report > ~/out/$MONTH/x", 1),
        ("mkdir -p $D; report > ~/out/x", 0),
        ("report >> ~/out/x", 1),
    ] {
        world.write("job", text);
        world.survey(0, &[]);
        assert_eq!(world.last.directories.len(), count, "{text}");
    }
    assert!(directories::made_by_unit("LogsDirectory=a b").contains(&"/var/log/b".into()));
}

#[test]
fn a_deleted_file_is_reported_on_any_active_host_while_a_setting_names_it() {
    let mut world = World::new();
    world.write("tls/key", "key");
    world.write("sounds/hello.ulaw", "sound");
    world.write(
        "sip.conf",
        "key = ~/tls/key\nPlayback(~/sounds/hello)\nca = ~/never",
    );
    assert_eq!(world.survey(0, &[]), "");
    world.remove("tls");
    world.remove("sounds");
    for host in [0, 0, 1] {
        assert_contains(
            &world.survey(host, &[]),
            &["~/tls/key (named in ~/sip.conf)", "~/sounds/hello"],
        );
    }
    world.write("tls/key", "key");
    assert_eq!(world.last.spares(world.site(0)), [world.path("tls")].into());
    world.write("sip.conf", "key = ~/tls/key\n;Playback(~/sounds/hello)");
    assert_eq!(world.survey(1, &[]), "");
}

#[test]
fn a_file_that_comes_and_goes_is_no_loss() {
    for line in [
        "[ -e ~/d/x ]",
        "System(/bin/rm ~/d/x)",
        "File=-~/d/x",
        "date > ~/d/x",
        "#tryinclude ~/d/x",
    ] {
        let mut world = World::new();
        world.write("d/x", "on");
        world.write("reader", "cat ~/d/x");
        world.write("script", line);
        world.survey(0, &[]);
        world.remove("d");
        assert_eq!(world.survey(0, &[]), "", "{line}");
    }
}

#[test]
fn only_a_series_of_written_files_is_advised_as_a_directory() {
    let advice = |name: &str, other: &str| {
        let mut world = World::new();
        world.write(name, "");
        world.write(other, "");
        world.survey(0, &[(name, "rw"), (other, "r")]);
        fs::remove_file(world.path(name)).unwrap();
        let found = world.compare();
        world.service.local = vec![world.path("tts")];
        world.survey(0, &[(other, "r")]);
        assert!(world.last.uses.is_empty());
        found
    };
    for name in [
        "tts/cache/1798.7.mp3",
        "tts/cache/hello.wav",
        "tts/cache/a7/x",
    ] {
        assert_contains(
            &advice(name, "tts/say"),
            &["files local --yes ~/tts/cache "],
        );
    }
    assert_contains(&advice("tts/1798.wav", "tts/say"), &["below /var/cache"]);
    assert_contains(
        &advice("tts/counter", "tts/say"),
        &["files carry --yes ~/tts/counter"],
    );
}

#[test]
fn an_old_certificate_of_a_standby_is_a_fault_only_if_another_server_uses_it() {
    let mut world = World::new();
    let until = |year| {
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        params
            .self_signed(&rcgen::KeyPair::generate().unwrap())
            .unwrap()
            .pem()
    };
    world.write("tls/pbx.crt", &until(2001));
    world.survey(0, &[]);
    assert_eq!(world.compare(), "");
    world.write("tls/pbx.crt", &until(3001));
    world.survey(0, &[]);
    world.write("tls/pbx.crt", &until(3000));
    assert_eq!(world.compare(), "");
    world.write("tls/pbx.crt", &until(2001));
    assert_contains(
        &world.compare(),
        &["Notice", "pbx.crt on pbx-b is valid only until 2001-01-01"],
    );
    world.write("etc/web.conf", "ssl_certificate ~/tls/pbx.crt;");
    assert_contains(
        &world.compare(),
        &["Degraded", "~/etc/web.conf", "rsync -acRK ~/tls "],
    );
    world.write("tls/pbx.crt", &until(3000));
    assert_contains(&world.compare(), &["Notice", "named in ~/etc/web.conf"]);
}

#[test]
fn a_hosts_own_carried_file_is_reported_only_if_the_service_reads_it() {
    use crate::files::carry::{Pass, RunId};

    let mut world = World::new();
    let pass = |world: &World, host| {
        Pass::begin(world.site(host).node, &world.service.carry, None).unwrap()
    };
    let volume = crate::files::store::Store::open(&world.cluster.path("volume")).unwrap();
    pass(&world, 0).serve(&volume, &RunId("a".into())).unwrap();
    world.survey(0, &[]);
    world.write("tls/conf.d/own", "x");
    world.write("tls/hook", "x");
    pass(&world, 1).stand_by(true).unwrap();
    assert_contains(
        &world.compare(),
        &["Notice", "only pbx-b has ~/tls/conf.d/own, which"],
    );
    pass(&world, 1).serve(&volume, &RunId("b".into())).unwrap();
    assert_eq!(world.survey(1, &[]), "");
    assert_contains(
        &world.survey(1, &[("tls/conf.d/own", "r")]),
        &["Degraded", "uses ~/tls/conf.d/own, which"],
    );
    world.remove("tls");
    world.survey(0, &[]);
    let own = world.path("tls/conf.d/own");
    assert_eq!(world.last.has_carried(world.site(1), &own), Some(false));
}
