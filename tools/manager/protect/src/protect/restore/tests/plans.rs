//! The refusals, the risks and the warnings of single plans.

use repl_cluster::manager::admin::inventory::Step as Stage;
use repl_cluster::manager::admin::service::Phase;

use super::Scene;
use super::model::Host;
use crate::protect::restore::facts::{Mounted, Settings, Setup, User};
use crate::protect::restore::plan::{Course, Wanted, settings};
use crate::protect::restore::progress::Progress;
use crate::protect::restore::step::Action;

type Change = fn(&mut Scene);
const MIB: u64 = 1 << 20;

impl Scene {
    fn killed_before(self, action: &Action) -> Self {
        Host::killed_before(self, action).scene
    }

    fn half_restored(self) -> Self {
        self.killed_before(&Action::Fill("data".into()))
    }

    fn mounted(&mut self) -> &mut Mounted {
        self.backup.mounted.get_mut("data").unwrap()
    }

    fn setup(&mut self) -> &mut Setup {
        self.backup.setup.as_mut().unwrap()
    }

    fn progress(&mut self) -> &mut Progress {
        self.facts.progress.as_mut().unwrap()
    }

    fn wanted(&self) -> Box<Wanted> {
        match self.course().unwrap() {
            Course::Needs(wanted) => wanted,
            Course::Ready(plan) => panic!("{plan:?}"),
        }
    }

    fn text(&self) -> String {
        self.plan()
            .map_or_else(|why| format!("refused: {why}"), |plan| format!("{plan:?}"))
    }

    #[track_caller]
    fn says(&self, text: &str) {
        assert!(self.text().contains(text), "{text:?} in {}", self.text());
    }

    #[track_caller]
    fn lacks(&self, text: &str) {
        assert!(
            self.plan().is_ok() && !self.text().contains(text),
            "{text:?} in {}",
            self.text()
        );
    }

    /// Asserts that only the change brings `text` into the plan, or into its refusal.
    #[track_caller]
    fn gains(&self, text: &str, change: impl FnOnce(&mut Self)) -> Self {
        self.lacks(text);
        self.clone().with(change).with(|changed| changed.says(text))
    }

    #[track_caller]
    fn refuses(&self, text: &str, change: impl FnOnce(&mut Self)) -> Self {
        self.gains(text, change)
            .with(|changed| assert!(changed.plan().is_err()))
    }

    #[track_caller]
    fn loses(&self, text: &str, change: Change) {
        self.says(text);
        self.clone().with(change).lacks(text);
    }
}

#[test]
fn a_restore_that_would_fill_a_thin_pool_is_refused_on_every_host() {
    let text = "the thin pool vg/pool has 200 MiB free";
    for scene in [Scene::living(), Scene::new_host()] {
        scene.refuses(text, |s| s.backup.shortages.push(text.into()));
    }
}

#[test]
fn a_running_cluster_has_a_short_plan() {
    let scene = Scene::living();
    let expected = [
        "download the backup to /var/lib/replicator/pbx/pbx.download, and check it",
        "stop the service",
        "set a mark, and write the backup to data",
        "detach the volumes, and delete the download",
        "start the service",
        "record the end of the restore",
    ];
    let (plan, time) = (scene.plan().unwrap(), &scene.backup.time);
    assert_eq!(plan.lines(), expected);
    assert_eq!(
        plan.risks,
        [format!(
            "all changes to data since {time} are lost, and all calls end"
        )]
    );
    assert_eq!(
        plan.outcome,
        format!("The service runs on pbx-a, with the data of {time}.")
    );
    assert_eq!(plan.summary.trim_end(), scene.backup.text.trim_end());
    Scene::plain().lacks("calls end");
    Scene::plain().says("Start your service now");
}

#[test]
fn the_volumes_must_be_free_for_this_host() {
    let (living, new, plain) = (Scene::living(), Scene::new_host(), Scene::plain());
    living.refuses("protect` has not", |s| s.facts.stage = Stage::Copying);
    living.refuses("busy", |s| {
        s.facts.unfinished_elsewhere = Some("busy".into())
    });
    living.refuses("a rewind is", |s| s.facts.is_rewinding = true);
    living.refuses("does not run", |s| s.facts.phase = None);
    living.refuses("maintenance off", |s| {
        s.facts.orders.maintenance.is_on = true
    });
    let active = "pbx-b is the active";
    living.refuses(active, |s| {
        std::mem::swap(&mut s.facts.phase, &mut s.facts.others[0].phase)
    });
    plain.refuses(active, |s| s.facts.primary = Some("pbx-b".into()));
    for scene in [&plain.clone().with(|s| s.facts.primary = None), &new] {
        scene.refuses(active, |s| s.facts.others[0].phase = Some(Phase::Stopped));
    }
    let scripted = plain.refuses("service stop", |s| s.facts.phase = Some(Phase::Stopped));
    scripted.loses("service stop", |s| s.facts.orders.stopped.is_on = true);
    new.refuses("add --alone", |s| s.facts.silent.push("off".into()));
    let alone = new.gains("without the other nodes", |s| s.request.alone = true);
    alone.refuses("no unit runs", |s| s.facts.has_units = false);
    let two = living.with(Scene::add_volume);
    for user in [User::Device, User::Mount, User::Client] {
        two.refuses("more is in use", |s| s.facts.volumes[1].user = user);
    }
    let resumed = two.half_restored().with(|s| {
        (s.facts.volumes[1].user, s.facts.primary) = (User::Device, Some("pbx-b".into()));
    });
    resumed.refuses("must include it", |s| s.backup.volumes.truncate(1));
}

#[test]
fn a_write_that_is_bound_to_fail_is_refused() {
    let mut living = Scene::living();
    let contents = living.backup.volumes[0].contents;
    (living.mounted().bytes, living.mounted().inodes) = (contents.used_bytes, contents.inodes);
    living.mounted().point = Some("/srv".into());
    living.refuses("resize --grow", |s| s.mounted().bytes -= 1);
    living.refuses("inodes, but", |s| s.mounted().inodes -= 1);
    living.refuses("--scratch is on", |s| s.mounted().holds_download = true);
    let locked = living.refuses("chattr", |s| s.mounted().locked.push("a b".into()));
    assert!(locked.text().ends_with("run `chattr -ia '/srv/a b'`"));
    living.refuses("2 more", |s| s.mounted().locked = vec!["a".into(); 12]);
    living.refuses("read-only", |s| s.facts.volumes[0].is_read_only = true);
    living.refuses("no room", |s| s.backup.shortages.push("no room".into()));
    living.refuses("[[volume]] of 7GiB", |s| {
        s.facts.volumes.clear();
        let volume = &mut s.backup.volumes[0];
        (volume.size_bytes, volume.contents.used_bytes) = (0, 3 << 30);
    });
    let new = Scene::new_host();
    new.refuses("needs the volume x", |s| {
        s.backup.service_volumes.push("x".into())
    });
    new.refuses("locked", |s| s.setup().obstacles.push("locked".into()));
    let setting = new.refuses("locked", |s| {
        s.backup.settings.obstacles.push("locked".into())
    });
    setting.loses("locked", |s| s.request.no_settings = true);
}

#[test]
fn a_smaller_volume_must_hold_the_files_and_their_file_system() {
    for (kind, used_mib, inodes, needed_mib) in [
        ("ext4", 80, 1, 122),
        ("ext4", 1, 6400, 100),
        ("ext4", 999, 1, 1000),
        ("xfs", 1, 1, 300),
        ("xfs", 400, 1, 546),
        ("image", 1, 1, 1000),
    ] {
        let mut scene = Scene::plain();
        let volume = &mut scene.backup.volumes[0];
        (volume.contents.used_bytes, volume.contents.inodes) = (used_mib * MIB, inodes);
        volume.file_system.as_mut().unwrap().kind = kind.into();
        volume.file_system.take_if(|_| kind == "image");
        (volume.size_bytes, scene.facts.volumes[0].size_bytes) = (1000 * MIB, needed_mib * MIB);
        scene.refuses("too small", |s| s.facts.volumes[0].size_bytes -= 1);
    }
}

#[test]
fn a_confirmation_covers_only_the_plan() {
    let new = Scene::new_host().with(|s| s.setup().not_loaded.push("[service]".into()));
    let edit: Change = |s| s.setup().not_loaded.push("[policy]".into());
    new.refuses("edits of [policy] in", edit);
    new.says("replaces all contents of data");
    for text in [
        "replaces this host's /etc/",
        "--only-settings --at",
        "InstallStaged",
    ] {
        new.loses(text, |s| s.request.no_settings = true);
    }
    let changes: [Change; 2] = [|s| s.backup.id.push('0'), |s| s.setup().text.push('x')];
    for change in changes {
        assert_ne!(
            new.plan().unwrap().steps,
            new.clone().with(change).plan().unwrap().steps
        );
    }
    let resumed = new.killed_before(&Action::ReloadRepld).with(edit);
    resumed.says("the interrupted restore is finished");
    resumed.refuses("edits of [tls] in", |s| {
        s.setup().not_loaded.push("[tls]".into())
    });
}

#[test]
fn the_plan_names_all_that_stays() {
    let (mut living, new) = (Scene::living(), Scene::new_host());
    living.facts.undo_bytes = Some(living.backup.volumes[0].contents.used_bytes);
    living.gains("is not restored", |s| {
        s.facts.volumes.push(Default::default())
    });
    living.gains("/x has joined", |s| {
        s.backup.later_directories.push("/x".into())
    });
    living.gains("and stay: /x.", |s| {
        s.backup.settings.differing.push("/x".into())
    });
    living.gains("push out", |s| s.backup.volumes[0].contents.used_bytes += 1);
    let unmarked = living.gains("be undone", |s| s.facts.undo_bytes = None);
    unmarked.lacks("Mark");
    unmarked.half_restored().lacks("be undone");
    new.lacks("be undone");
    new.gains("and stay: /etc/", |s| s.request.no_settings = true);
    new.gains("When pbx-b runs", |s| s.facts.others[0].answers = false);
    new.loses("hidden by", |s| s.setup().directories.clear());
    new.loses("pbx.restore/config.toml", |s| s.backup.is_described = false);
    Scene::plain().gains("no service is set up", |s| s.facts.is_new = true);
    let switching = new.killed_before(&Action::WriteSection);
    switching.gains("units stay disabled", |s| s.abandons = true);
}

#[test]
fn a_managed_service_is_not_set_up_again() {
    let changes: [(bool, Change); 5] = [
        (false, |s| s.facts.has_units = false),
        (false, |s| s.facts.has_manager = true),
        (false, |s| s.facts.has_failover = true),
        (true, |s| s.facts.stage = Stage::Protected),
        (true, |s| s.facts.phase = Some(Phase::Stopped)),
    ];
    for (has_section, change) in changes {
        let scene = Scene::new_host().with(|s| s.facts.has_section = has_section);
        assert!(scene.wanted().may_install && !scene.with(change).wanted().may_install);
    }
}

#[test]
fn a_repeated_command_keeps_its_backup_and_writes_only_once() {
    let other: Change = |s| s.request.at = Some("yesterday".into());
    let half = Scene::living().half_restored();
    assert_eq!(half.wanted().at.unwrap(), half.backup.id);
    assert_eq!(half.clone().with(other).wanted().at.unwrap(), "yesterday");
    let moved = half.clone().with(|s| s.request.scratch = Some("/x".into()));
    assert!(matches!(
        moved.plan().unwrap().steps[0].action,
        Action::DeleteDownload(_)
    ));
    assert!(matches!(
        half.plan().unwrap().steps[0].action,
        Action::Download(_)
    ));

    let mut written = Scene::plain().killed_before(&Action::HandOver);
    written.request.at = Some(written.backup.short_id.clone());
    (written.request.scratch, written.request.alone) = (Some("/x".into()), true);
    written.gains("Fill", other);
    written.gains("Fill", |s| s.request.at.as_mut().unwrap().truncate(7));
    written.loses("Release", |s| s.facts.volumes[0].user = User::Mount);
    written.loses("Release", |s| s.progress().is_handed_over = true);

    let ended = Scene::living().killed_before(&Action::Forget);
    ended.gains("Fill", other);
    ended.gains("Fill", |s| s.facts.unix_ms += 3_600_000);

    let running = Scene::living().killed_before(&Action::End);
    running.gains("has restored nothing", other);
    running.gains("too late", |s| s.abandons = true);
    let fail_over: Change =
        |s| (s.facts.phase, s.facts.others[0].phase) = (None, Some(Phase::Running));
    running.gains("The restore is complete", fail_over);
    Scene::living()
        .killed_before(&Action::Mark)
        .gains("has restored nothing", fail_over);
}

#[test]
fn an_abandon_needs_its_mark_to_start_the_service() {
    let half = Scene::living().half_restored().with(|s| s.abandons = true);
    half.refuses("no longer has the mark", |s| s.facts.marks.clear());
    half.gains("stays stopped", |s| s.progress().mark = None)
        .lacks("Start");
    half.loses("Promote", |s| s.facts.is_rewinding = true);
    half.with(|s| s.facts.orders.stopped.is_on = false)
        .with(|s| s.facts.orders.stopped.version += 1)
        .says("Start");
    let plain = Scene::plain().half_restored().with(|s| s.abandons = true);
    plain.lacks("Start");
    plain.lacks("stays stopped");
    let idle = Scene::living().with(|s| s.abandons = true);
    idle.gains("rewind --to 2.9", |s| {
        s.facts.marks.push(super::mark("2.9"))
    })
    .says("2026-03-01 10:00:00");
    idle.gains("service start", |s| s.facts.orders.stopped.is_on = true);
}

#[test]
fn an_abandon_asks_before_it_rewinds() {
    let half = Scene::living().half_restored().with(|s| s.abandons = true);
    let plan = half.plan().unwrap();
    assert_eq!(plan.summary, "The restore of data was interrupted.");
    assert_eq!(
        plan.risks,
        ["the volumes get the data from before the restore"]
    );
}

#[test]
fn a_repeated_command_still_knows_that_the_stop_is_its_own() {
    let half = Scene::living().half_restored();
    half.says("was_stopped: false, own_stop: Given");
}

#[test]
fn only_a_host_that_is_no_standby_is_told_to_become_one() {
    let standby = Scene::living().with(|s| {
        (s.facts.phase, s.facts.others[0].phase) = (Some(Phase::Stopped), Some(Phase::Running));
        s.facts.primary = Some(s.facts.others[0].name.clone());
    });
    assert!(standby.text().ends_with("restore there"));
    standby
        .with(|s| s.facts.phase = None)
        .says("replctl protect");
}

#[test]
fn settings_are_restored_only_if_all_can_be() {
    let plan = |found: &Settings| settings::plan(found, "/aside".as_ref());
    let mut found = Settings::default();
    assert!(plan(&found).unwrap().outcome.contains("has no local"));
    found.exist = true;
    assert!(plan(&found).unwrap().outcome.contains("already"));
    found.differing = vec!["/a".into(), "/b".into()];
    assert_eq!(plan(&found).unwrap().lines(), ["restore /a", "restore /b"]);
    assert!(plan(&found).unwrap().risks[0].contains("replaces /a, /b;"));
    found.obstacles.push("/b is locked".into());
    assert_eq!(plan(&found).unwrap_err().to_string(), "/b is locked");
}
