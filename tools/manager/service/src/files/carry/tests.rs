//! Two hosts and a volume in one directory. The host that acts has its files at the shared path.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use repl_base::system::paths::{below, paths_in};

use super::*;
use crate::files::body::Body;
use crate::files::state::Sum;

struct World {
    dir: tempfile::TempDir,
    carry: Vec<PathBuf>,
    runs: u32,
}

impl World {
    fn new(carried: &[&str]) -> Self {
        let dir = tempfile::Builder::new()
            .permissions(PermissionsExt::from_mode(0o755))
            .tempdir()
            .unwrap();
        ["a", "b"]
            .iter()
            .for_each(|host| fs::create_dir(dir.path().join(host)).unwrap());
        let carry = carried
            .iter()
            .map(|name| dir.path().join("etc").join(name))
            .collect();
        Self {
            dir,
            carry,
            runs: 0,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_else(|_| "missing".to_owned())
    }

    fn chmod(&self, name: &str, mode: u32) {
        fs::set_permissions(self.path(name), PermissionsExt::from_mode(mode)).unwrap();
    }

    fn volume(&self) -> Store {
        Store::open(&self.path("volume")).unwrap()
    }

    fn pass(&self, host: &str, work: impl FnOnce(&mut Pass, &RunId)) -> Vec<Problem> {
        fs::rename(self.path(host), self.path("etc")).unwrap();
        let mut pass =
            Pass::new(host, &self.path(&format!("data-{host}")), &self.carry, None).unwrap();
        pass.is_job = |path| path.ends_with("job");
        work(&mut pass, &RunId(self.runs.to_string()));
        let faults = pass.end().unwrap();
        fs::rename(self.path("etc"), self.path(host)).unwrap();
        faults
    }

    fn serve(&self, host: &str) -> Vec<Problem> {
        self.pass(host, |pass, run| {
            pass.serve_running(&self.volume(), run).unwrap()
        })
    }

    fn start(&mut self, host: &str) -> Vec<Problem> {
        self.runs += 1;
        self.pass(host, |pass, run| pass.serve(&self.volume(), run).unwrap())
    }

    fn stop(&self, host: &str) {
        self.pass(host, |pass, run| {
            pass.serve(&self.volume(), run).unwrap();
            pass.close(run);
            pass.stand_by(false).unwrap();
        });
    }

    fn stand_by(&self, host: &str) {
        self.pass(host, |pass, _| pass.stand_by(true).unwrap());
    }

    /// Returns the texts of a host's unused edits.
    fn edits(&self, host: &str) -> Vec<String> {
        let store = Store::open(&Ledger::dir(&self.path(&format!("data-{host}")))).unwrap();
        let changes = store.load::<Ledger>().unwrap().changes.into_iter();
        changes
            .map(|change| match store.body(&change.after).unwrap() {
                Body::File(bytes) => String::from_utf8(bytes).unwrap(),
                other => format!("{other:?}"),
            })
            .collect()
    }

    fn has_kept(&self, host: &str, text: &str) -> bool {
        let dir = below(
            &self.path(&format!("data-{host}/replaced")),
            &self.path("etc"),
        );
        paths_in(dir).any(|file| fs::read_to_string(file).is_ok_and(|kept| kept == text))
    }
}

/// Returns a certificate and its key.
fn pair() -> (String, String) {
    let made = rcgen::generate_simple_self_signed(["pbx".to_owned()]).unwrap();
    (made.cert.pem(), made.signing_key.serialize_pem())
}

#[test]
fn files_links_removals_and_modes_follow_but_no_setuid_bit() {
    let mut world = World::new(&["x", "gone", "closed/dir"]);
    for (name, text) in [
        ("a/x", "new"),
        ("b/x", "old"),
        ("a/gone", "first"),
        ("b/gone", "own"),
        ("a/closed/dir/f", "f"),
    ] {
        world.write(name, text);
    }
    symlink("f", world.path("a/closed/dir/link")).unwrap();
    world.chmod("a/x", 0o6750);
    world.chmod("a/closed", 0o710);
    assert_eq!(world.start("a"), []);
    fs::remove_file(world.path("a/gone")).unwrap();
    assert_eq!([world.serve("a"), world.start("b")], [[], []]);
    assert_eq!(
        ["b/x", "b/gone", "b/closed/dir/link"].map(|name| world.read(name)),
        ["new", "missing", "f"]
    );
    assert_eq!(
        ["b/x", "b/closed"].map(|name| world.path(name).metadata().unwrap().mode() & 0o7777),
        [0o750, 0o710]
    );
    assert!(
        world.has_kept("b", "old") && world.has_kept("b", "own") && world.edits("b").is_empty()
    );
}

/// Whatever the order of edits, moves and power cuts, the service has the active host's last text, and
/// a standby's edit is reported.
#[test]
fn an_old_file_never_wins_and_no_edit_is_lost() {
    for seed in 0..12_u32 {
        let (mut world, mut newest) = (World::new(&["x"]), "missing".to_owned());
        let (mut active, mut standby, mut unused) = ("a", "b", BTreeMap::new());
        world.stand_by("b");
        world.start("a");
        for step in 0..20 {
            let text = format!("{seed} {step}");
            match Sum::of(&text).0.as_bytes()[0] % 6 {
                0 | 1 => {
                    world.write(&format!("{active}/x"), &text);
                    newest = text;
                    world.serve(active);
                }
                2 => {
                    world.write(&format!("{standby}/x"), &text);
                    unused.insert(standby, text);
                }
                3 => world.stand_by(standby),
                way => {
                    (way == 4).then(|| world.stop(active));
                    (active, standby) = (standby, active);
                    world.start(active);
                }
            }
            assert_eq!(
                world.read(&format!("{active}/x")),
                newest,
                "seed {seed}, step {step}"
            );
            assert_eq!(
                world.edits(active).last(),
                unused.get(active),
                "seed {seed}, step {step}"
            );
        }
    }
}

#[test]
fn an_edit_counts_while_the_service_is_stopped_but_a_torn_file_does_not() {
    let mut world = World::new(&["x"]);
    world.start("a");
    world.stop("a");
    world.write("a/x", "mended");
    world.start("a");
    assert_eq!(world.read("a/x"), "mended");
    world.write("a/x", "");
    world.start("a");
    assert_eq!(world.read("a/x"), "mended");
}

#[test]
fn a_job_exists_only_on_the_active_host_until_it_is_no_longer_carried() {
    let mut world = World::new(&["job"]);
    let jobs = |world: &World| ["a/job", "b/job"].map(|name| world.read(name));
    world.write("a/job", "nightly");
    world.write("b/job", "old");
    ["a", "b"].iter().for_each(|host| world.stand_by(host));
    world.start("a");
    assert_eq!(jobs(&world), ["nightly", "missing"]);
    world.stop("a");
    world.start("b");
    assert_eq!(jobs(&world), ["missing", "nightly"]);
    assert!(world.edits("a").is_empty() && world.edits("b").is_empty());
    for text in ["first", "typed"] {
        world.write("a/job", text);
        world.stand_by("a");
    }
    assert_eq!(world.read("a/job"), "missing");
    assert_eq!(world.edits("a"), ["first", "typed"]);
    world.carry.clear();
    world.stand_by("a");
    assert_eq!(jobs(&world), ["typed", "nightly"]);
}

#[test]
fn a_power_cut_between_the_halves_of_a_renewal_leaves_a_pair() {
    let (mut world, old, new) = (World::new(&["cert", "key", "copy"]), pair(), pair());
    world.write("a/copy", &old.1);
    let halves = |world: &World, host| {
        (
            world.read(&format!("{host}/cert")),
            world.read(&format!("{host}/key")),
        )
    };
    world.write("a/cert", &old.0);
    world.write("a/key", &old.1);
    world.start("a");
    for key in ["", &new.1] {
        world.write("a/key", key);
        assert_eq!(world.serve("a")[0].severity, Severity::Notice);
    }
    world.start("b");
    assert_eq!(halves(&world, "b"), old);
    world.write("b/key", &new.1);
    world.serve("b");
    world.write("b/cert", &new.0);
    assert_eq!([world.serve("b"), world.start("a")], [[], []]);
    assert_eq!(halves(&world, "a"), new);
}

#[test]
fn a_file_that_cannot_be_installed_stops_only_its_pair_and_never_goes_back() {
    let (mut world, old, new) = (World::new(&["cert", "key", "x"]), pair(), pair());
    for (name, text) in [
        ("a/cert", &new.0),
        ("a/key", &new.1),
        ("b/cert", &old.0),
        ("b/key", &old.1),
    ] {
        world.write(name, text);
    }
    world.write("a/x", "x");
    world.start("a");
    let copy = format!("volume/{}", Sum::of(&new.1).0);
    world.write(&copy, "damaged");
    assert_eq!([world.start("b").len(), world.serve("b").len()], [1, 1]);
    assert_eq!([world.read("b/cert"), world.read("b/x")], [&old.0, "x"]);
    world.chmod("b/cert", 0o600);
    world.chmod("b/key", 0o600);
    world.serve("b");
    world.write(&copy, &new.1);
    assert_eq!(world.serve("b"), []);
    assert_eq!((world.read("b/cert"), world.read("b/key")), new);
}

#[test]
fn a_forged_index_installs_nothing_outside_the_config() {
    let mut world = World::new(&["dir"]);
    world.write("a/dir/f", "f");
    symlink("..", world.path("a/dir/up")).unwrap();
    world.start("a");
    let mut index = world.volume().load::<Index>().unwrap();
    let [dir, mut file] =
        ["etc/dir", "etc/dir/f"].map(|name| index.files[&world.path(name)].clone());
    file.access.mode = 0o4755;
    index.roots.insert(world.path("etc/other"), "a".into());
    index
        .files
        .extend(["dir/..", "dir/.ssh"].map(|name| (world.path("etc").join(name), dir.clone())));
    for name in [
        "other",
        "dir/../other",
        "dir/up/other",
        "dir/.ssh/authorized_keys",
        "dir/f",
    ] {
        index
            .files
            .insert(world.path("etc").join(name), file.clone());
    }
    world
        .volume()
        .save(&index, index.files.values().map(|state| &state.sum))
        .unwrap();
    world.start("b");
    assert_eq!(
        [
            paths_in(world.path("b")).count(),
            paths_in(world.path("b/dir")).count()
        ],
        [1, 2]
    );
    assert_eq!(
        world.path("b/dir/f").metadata().unwrap().mode() & 0o7777,
        0o755
    );
}

#[test]
fn a_link_or_an_open_directory_in_the_way_is_a_fault() {
    let mut world = World::new(&["closed/key", "linked/x"]);
    for name in ["a/closed/key", "a/linked/x", "b/closed/other", "b/target/x"] {
        world.write(name, name);
    }
    symlink("target", world.path("b/linked")).unwrap();
    world.chmod("a/closed", 0o700);
    world.start("a");
    let is_open = |dir: &Path| dir.metadata().unwrap().mode() & 1 != 0;
    let would_expose = world.path("b/closed").ancestors().all(is_open);
    assert_eq!(world.start("b").len(), 1 + usize::from(would_expose));
    assert_eq!(world.read("b/target/x"), "b/target/x");
    assert_eq!(world.read("b/closed/key") == "missing", would_expose);
}

#[test]
fn a_host_that_gets_the_config_late_does_not_overwrite_the_volume() {
    let mut world = World::new(&["x"]);
    world.write("a/x", "new");
    world.write("b/x", "old");
    world.start("a");
    let carry = std::mem::take(&mut world.carry);
    world.start("b");
    assert_eq!(world.read("b/x"), "old");
    world.carry = carry;
    world.serve("b");
    assert_eq!(world.edits("b"), ["old"]);
    assert_eq!(world.read("b/x"), "new");
}

#[test]
fn a_changed_list_brings_back_no_old_file() {
    let mut world = World::new(&["dir/x"]);
    world.write("a/dir/x", "old");
    world.write("b/dir/x", "old");
    world.start("a");
    world.stop("a");
    let carry = std::mem::take(&mut world.carry);
    world.start("a");
    world.write("a/dir/x", "new");
    world.carry = carry;
    world.serve("a");
    world.carry = vec![world.path("etc/dir")];
    world.start("b");
    assert_eq!(
        [world.read("a/dir/x"), world.read("b/dir/x")],
        ["new", "new"]
    );
}

#[test]
fn a_link_with_the_text_of_a_file_is_an_edit_and_is_kept_as_a_link() {
    let mut world = World::new(&["x"]);
    world.write("a/x", "text");
    world.write("b/x", "text");
    world.start("a");
    world.stand_by("b");
    fs::remove_file(world.path("b/x")).unwrap();
    symlink("text", world.path("b/x")).unwrap();
    world.stand_by("b");
    assert_eq!(world.edits("b"), [r#"Link("text")"#]);
    world.start("b");
    let kept = below(&world.path("data-b/replaced"), &world.path("etc"));
    assert_eq!(Vec::from_iter(paths_in(&kept)), [kept.join("x.~link-1~")]);
}

#[test]
fn a_file_that_the_service_never_had_stays_on_its_host_until_it_is_changed_there() {
    let mut world = World::new(&["hooks", "x"]);
    let own = ["b/hooks/deploy/mail", "b/x"];
    own.iter().for_each(|name| world.write(name, "own"));
    world.stand_by("b");
    for host in ["a", "b", "a", "b"] {
        assert_eq!([world.start(host), world.serve(host)], [[], []]);
        world.stop(host);
    }
    assert_eq!(own.map(|name| world.read(name)), ["own"; 2]);
    assert!(paths_in(world.path("a")).next().is_none() && world.edits("b").is_empty());

    world.start("b");
    world.write("b/hooks/deploy/pbx", "new");
    world.write("b/x", "changed");
    world.serve("b");
    world.start("a");
    assert_eq!(
        ["a/hooks/deploy/pbx", "a/hooks/deploy/mail", "a/x"].map(|name| world.read(name)),
        ["new", "missing", "changed"]
    );

    fs::remove_dir_all(world.path("a/hooks")).unwrap();
    world.serve("a");
    assert_eq!(world.start("b"), []);
    assert_eq!(
        ["b/hooks/deploy/pbx", own[0]].map(|name| world.read(name)),
        ["missing", "own"]
    );
}

#[test]
fn a_removal_follows_from_a_volume_that_has_no_list_of_removals() {
    let mut world = World::new(&["dir"]);
    world.write("a/dir/served", "");
    for host in ["a", "b", "a"] {
        world.start(host);
    }
    world.write("b/dir/listed", "");
    world.pass("b", |pass, _| {
        pass.note_shared(|path| path.ends_with("listed"))
    });
    fs::remove_file(world.path("a/dir/served")).unwrap();
    world.serve("a");
    let mut index = world.volume().load::<serde_json::Value>().unwrap();
    index.as_object_mut().unwrap().remove("removed").unwrap();
    world.write("volume/index.json", &index.to_string());
    world.start("b");
    assert_eq!(paths_in(world.path("b/dir")).count(), 0);
}

#[test]
fn a_standby_keeps_its_own_job_in_a_carried_directory() {
    let mut world = World::new(&["dir", "job"]);
    let names = ["b/dir/mail/job", "b/dir/pbx/job", "b/job"];
    for name in names.into_iter().chain(["a/dir/pbx/job"]) {
        world.write(name, name);
    }
    world.start("a");
    world.pass("b", |pass, _| {
        pass.note_shared(|path| path.ends_with("pbx/job"))
    });
    for _ in 0..2 {
        world.stand_by("b");
        assert_eq!(
            names.map(|name| world.read(name)),
            [names[0], "missing", "missing"]
        );
        world.start("b");
    }
    assert!(world.has_kept("b", "b/job"));
}

#[test]
fn a_certificate_without_extensions_fits_its_key() {
    if !repl_base::system::programs::is_in_path("openssl") {
        return repl_testing::report_skip("needs openssl");
    }
    let dir = tempfile::tempdir().unwrap();
    let (key, file) = (pair().1, dir.path().join("key"));
    fs::write(&file, &key).unwrap();
    // OpenSSL 3.2 and later make version 1 only with that option.
    let script = "openssl req -new -x509v1 -config /dev/null -subj /CN=pbx -key $0 || openssl x509 -new -subj /CN=pbx -key $0";
    let made = std::process::Command::new("sh")
        .args(["-c", script])
        .arg(file)
        .output();
    let certificate = String::from_utf8(made.unwrap().stdout).unwrap();
    assert!(pairs::belong_together(&certificate, &key), "{certificate}");
    assert!(!pairs::belong_together(&certificate, &pair().1));
}

#[test]
fn the_carried_files_of_a_release_open_whole() {
    use repl_testing::released::{active_hosts, assert_read_whole, standbys};

    for host in active_hosts().iter().chain(&standbys()) {
        let dir = ledger::Ledger::dir(&host.node.data_dir);
        let ledger: ledger::Ledger = Store::open(&dir).unwrap().load().unwrap();
        assert_read_whole(&dir.join("index.json"), serde_json::to_value(&ledger));
        let file = dir.join(&ledger.files[Path::new("/etc/greeting.conf")].sum.0);
        assert_eq!(fs::read(file).unwrap(), b"greeting = hello\n");
    }
    for host in active_hosts() {
        let file = host.volume.join(".carried/files/index.json");
        let index: index::Index = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        assert_read_whole(&file, serde_json::to_value(index));
    }
}
