mod hosts;

use repl_base::procedure::Consent;
use repl_cluster::admin::adjusted::{Line, Meaning};
use repl_cluster::admin::paths::{PathState, PathStatus};
use repl_service::files::lists::List;
use repl_testing::assert_contains;
use repl_testing::model::{complete, interrupt_everywhere};

use super::*;
use crate::outdated::{BAD_PROBE, NEW_DATA};
use crate::rollout::facts::Answer;
use hosts::{Cluster, FILE, class_request, request};

const CANNOT_START: &str = "the service cannot start here";
const SCRUB: &str = "[scrub]\nevery = '1d'\n";
const BACKUP: &str = "[backup]\nrestic = '/etc/replicator/restic.env'\n";

/// Returns a config with a node for each letter, and `[service]` at its end. `w` is a witness.
fn config(names: &str) -> String {
    let node = |name: char| {
        let role = if name == 'w' {
            "role = 'witness'\n"
        } else {
            ""
        };
        format!(
            "[[node]]\nname = '{name}'\naddress = '10.0.0.{}:7789'\ndata_dir = '/d'\nrun_dir = '/r'\n{role}",
            name as u8
        )
    };
    format!(
        "resource = 'pbx'\n{}[[volume]]\nname = 'data'\nsize = '1GiB'\n[journal]\nsize = '16MiB'\n\
         [undo]\nsize = '2GiB'\n[service]\nmount = {{ data = '/srv/pbx' }}\ndirectories = ['/opt/old']\n",
        String::from_iter(names.chars().map(node))
    )
}

fn without_service(names: &str) -> String {
    config(names).split("[service]").next().unwrap().to_owned()
}

fn with_directory(text: &str) -> String {
    text.replace("directories = [", "directories = ['/opt/new', ")
}

fn change(old: &str, new: &str) -> Cluster {
    Cluster::new(old, request(new))
}

fn new_key() -> Cluster {
    change(&config("ab"), &(config("ab") + SCRUB))
}

fn new_directory(names: &str) -> Cluster {
    change(&config(names), &with_directory(&config(names)))
}

fn new_host() -> Cluster {
    change(&config("ab"), &config("abc"))
}

fn carry(names: &str) -> Cluster {
    Cluster::new(
        &config(names),
        class_request(&config(names), List::Carry, "/etc/crm"),
    )
}

impl Cluster {
    fn attempt(&self, edit: impl FnOnce(&mut Facts)) -> Result<Plan<Step>, Refusal> {
        let mut facts = self.facts();
        edit(&mut facts);
        plan(&facts, &self.request)
    }

    #[track_caller]
    fn plan_if(&self, edit: impl FnOnce(&mut Facts)) -> Plan<Step> {
        self.attempt(edit).unwrap()
    }

    #[track_caller]
    fn refuses(&self, words: &str, edit: impl FnOnce(&mut Facts)) {
        let refusal = self.attempt(edit).err().expect(words);
        assert_contains(&(refusal.shown + &refusal.why), &[words]);
    }

    #[track_caller]
    fn steps_if(&self, edit: impl FnOnce(&mut Facts)) -> String {
        short(&self.plan_if(edit))
    }
}

fn short(plan: &Plan<Step>) -> String {
    let text = plan
        .lines()
        .join(", ")
        .replace("make sure that auto-failover runs", "start");
    [":", " replctl", " auto-failover", &format!(" {FILE}")]
        .iter()
        .fold(text, |text, noise| text.replace(noise, ""))
}

fn as_is(_: &mut Facts) {}

fn last_is_off(facts: &mut Facts) {
    facts
        .unreached
        .insert(facts.hosts.pop().unwrap().name, "no route".into());
}

fn companion(path: &str, may_differ: bool, theirs: Option<&str>) -> (Companion, RemoteFile) {
    let ours = Companion {
        path: path.into(),
        bytes: "ours".into(),
        mode: 0o600,
        may_differ,
    };
    (
        ours,
        RemoteFile {
            path: path.into(),
            bytes: theirs.map(Vec::from),
            obstacle: None,
        },
    )
}

#[test]
fn a_new_directory_survives_each_interruption() {
    let mut cluster = new_directory("ab");
    interrupt_everywhere(&cluster);
    cluster.machines[0].write(&cluster.request.text);
    interrupt_everywhere(&cluster);
}

#[test]
fn a_run_on_one_of_two_standbys_survives_each_interruption() {
    let mut cluster = new_directory("abc");
    cluster.active = Some(1);
    interrupt_everywhere(&cluster);
}

#[test]
fn a_new_host_survives_each_interruption() {
    interrupt_everywhere(&new_host());
}

#[test]
fn a_change_of_class_survives_each_interruption() {
    interrupt_everywhere(&carry("ab"));
}

#[test]
fn a_hosts_own_edit_needs_consent_and_is_never_lost() {
    for (at, name) in [(0, "a"), (1, "b")] {
        let mut cluster = new_key();
        cluster.machines[at].write(&(config("ab") + "prefer = 'b'\n"));
        cluster.machines[at].own_edit = Some("prefer");
        let plan = cluster.plan_if(as_is);
        assert_eq!(
            plan.risks,
            [format!(
                "{name} gives up its own version of {FILE}, which is kept as {FILE}.replaced"
            )]
        );
        assert_contains(
            &plan.summary,
            &[&format!("{name}: its file has edits"), "- prefer"],
        );
        interrupt_everywhere(&cluster);
    }
}

#[test]
fn the_primary_reloads_last_and_a_repeated_run_writes_nothing() {
    let mut cluster = new_key();
    assert_eq!(
        cluster.steps_if(as_is),
        "a install, b install, b adjust, a adjust"
    );
    let stopped = cluster.plan_if(|facts| {
        let host = &mut facts.hosts[1];
        (host.answer, host.has_node, host.task) = (Answer::RepldIsStopped, false, Some(Task::Join));
    });
    assert_eq!(
        (short(&stopped).as_str(), stopped.steps.len()),
        ("a install, b install, a adjust", 5)
    );
    assert_eq!(
        stopped.outcome,
        "b: has the file, which repld loads at its next start"
    );
    assert_contains(
        &cluster.plan_if(last_is_off).summary,
        &["b: no login at 10.0.0.98: no route"],
    );
    complete(&mut cluster);
    let plan = cluster.plan_if(|facts| facts.primary = None);
    assert_eq!((plan.steps.len(), plan.summary.as_str()), (2, ""));
    assert!(plan.risks.is_empty() && plan.warnings.is_empty());
}

#[test]
fn a_copy_goes_on_where_it_began_unless_the_record_is_stale() {
    let mut cluster = new_directory("abc");
    (cluster.active, cluster.machines[2].task) = (Some(0), Some(Task::Copy));
    assert!(
        cluster
            .steps_if(as_is)
            .starts_with("b stop, c stop, a install, a protect")
    );
    cluster.machines[2].write(&cluster.request.text);
    assert!(
        cluster
            .steps_if(as_is)
            .starts_with("b stop, a stop, c protect")
    );
    assert!(
        cluster
            .steps_if(|facts| facts.primary = None)
            .starts_with("a stop, b stop, c protect")
    );
    cluster.refuses("run this there", |facts| {
        facts.primary.as_mut().unwrap().name = "d".into()
    });
    // The supervisor of an interrupted `protect` has the new config, but the volume lacks the copy.
    assert!(
        new_key()
            .steps_if(|facts| facts.hosts[0].task = Some(Task::Copy))
            .starts_with("b stop, a install, a protect")
    );
}

#[test]
fn only_a_supervisor_that_this_command_stops_is_started() {
    let steps = new_directory("ab").steps_if(|facts| facts.hosts[1].is_supervised = false);
    assert_eq!(steps, "a install, a protect, b install, b adjust, a adjust");
    let tasks = [("a", Task::Copy), ("b", Task::Join), ("c", Task::Create)];
    assert_eq!(
        short(&way_back(
            &tasks.map(|(name, task)| (name.into(), task)),
            ""
        )),
        "b start"
    );
}

#[test]
fn a_copy_that_is_bound_to_fail_is_refused() {
    let cluster = new_directory("ab");
    cluster.refuses("maintenance off", |facts| facts.is_in_maintenance = true);
    cluster.refuses("service start", |facts| facts.is_stopped = true);
    cluster.refuses("run this there", |facts| facts.primary = None);
    cluster.refuses("start repld on b", |facts| {
        facts.hosts[1].answer = Answer::RepldIsStopped
    });
    cluster.refuses(
        "b# systemctl stop replicator-failover@pbx\n  a# replctl protect\n  b# replctl protect",
        last_is_off,
    );
    cluster.refuses("is not a directory", |facts| {
        facts.hosts[1].unfit_directories.push("/opt/new".into())
    });
    cluster.refuses("data does not exist yet", |facts| {
        facts.primary.as_mut().unwrap().volumes.clear()
    });
    change(&config("ab"), &with_directory(&config("abc"))).refuses("add c first", as_is);
    new_directory("abw").plan_if(last_is_off);
}

#[test]
fn one_hosts_objection_refuses_the_config() {
    for (answer, words) in [
        (
            Answer::NotInstalled("not found".into()),
            "install the package",
        ),
        (
            Answer::Preview(vec![Line::left(BAD_PROBE).means(Meaning::BadProbe {
                why: BAD_PROBE.into(),
            })]),
            "on b: the new probe",
        ),
    ] {
        new_key().refuses(words, |facts| facts.hosts[1].answer = answer);
    }
    let refusal = new_key().attempt(|facts| facts.hosts[1].answer = Answer::Refused("no".into()));
    assert_eq!(refusal.err().unwrap().why, "on b: no");
    let is_immutable = |facts: &mut Facts| facts.hosts[1].file.obstacle = Some("immutable".into());
    new_key().refuses("on b: immutable", is_immutable);
    change(&config("ab"), &config("ab")).plan_if(is_immutable);
    change(&config("ab"), &without_service("ab")).refuses("would lose its [service]", as_is);
}

#[test]
fn only_a_bare_host_with_the_right_name_gets_the_secret() {
    let cluster = new_host();
    cluster.refuses("is not named c", |facts| {
        facts.hosts[2].host_name = "other".into()
    });
    cluster.refuses("has to admit c", |facts| facts.primary = None);
    let plan = cluster.plan_if(|facts| {
        facts.hosts[2].host_name = "c.example".into();
        facts.hosts[2].file.bytes = Some(config("abc").into());
        facts
            .hosts
            .iter_mut()
            .for_each(|host| host.secret = Some(companion("/secret", false, None)));
    });
    assert_eq!(
        short(&plan),
        "a install, b install, c install /secret, b adjust, a adjust, c create and start the node, a replace c, c protect"
    );
    assert_contains(&plan.risks[0], &["c gets the secret,"]);
    assert!(
        !cluster
            .steps_if(|facts| facts.hosts[2].has_node = true)
            .contains("create")
    );
    assert!(
        change(&config("ab"), &config("abw"))
            .steps_if(as_is)
            .ends_with("replace w")
    );
    assert!(
        change(&without_service("ab"), &without_service("abc"))
            .steps_if(as_is)
            .ends_with("replace c")
    );
}

#[test]
fn a_host_that_was_off_gets_the_change_and_cannot_take_it_back() {
    let (mut cluster, old) = (new_key(), new_key().machines);
    complete(&mut cluster);
    let mut behind = cluster.clone();
    behind.machines[1] = old[1].clone();
    assert!(behind.plan_if(as_is).risks.is_empty());
    (cluster.machines[0], cluster.request) = (old[0].clone(), request(&config("ab")));
    cluster.refuses("run replctl adjust --all on b first", as_is);
}

#[test]
fn a_missing_backup_table_is_no_edit_until_a_history_exists() {
    let mut cluster = change(&(config("ab") + BACKUP), &(config("ab") + BACKUP));
    let lacks_table = |facts: &mut Facts| {
        facts.hosts[1].file.bytes = Some(config("ab").into());
        facts.hosts[1].history_file.bytes = None;
    };
    assert!(cluster.plan_if(lacks_table).risks.is_empty());
    complete(&mut cluster);
    assert_eq!(cluster.plan_if(lacks_table).risks.len(), 1);
}

#[test]
fn the_only_working_path_stays() {
    use PathState::{NoAnswer, Works};
    let paths = |first, spare| {
        move |facts: &mut Facts| {
            let path = |address: &str, state| PathStatus {
                peer: "b".into(),
                address: address.into(),
                in_use: false,
                state,
                has_worked: true,
                reason: None,
            };
            facts.paths.insert(
                "a".into(),
                vec![path("10.0.0.98:7789", first), path("10.1.0.2:7789", spare)],
            );
        }
    };
    new_key().refuses("a reaches b only at 10.1.0.2", paths(NoAnswer, Works));
    new_key().plan_if(paths(Works, NoAnswer));
    new_key().plan_if(paths(NoAnswer, NoAnswer));
    let spare = config("ab").replace(
        "name = 'b'",
        "name = 'b'\nspare_addresses = ['10.1.0.2:7789']",
    );
    change(&spare, &spare).plan_if(paths(NoAnswer, Works));
}

#[test]
fn programs_and_the_timer_go_only_with_the_whole_config() {
    let text = config("abcw") + BACKUP;
    let differ = |facts: &mut Facts| {
        (facts.hosts[0].has_backup_timer, facts.hosts[2].answer) = (true, Answer::RepldIsStopped);
        facts.hosts[1].companions = vec![
            companion("/missing", true, None),
            companion("/own", true, Some("theirs")),
            companion("/other", false, Some("theirs")),
            companion("/same", false, Some("ours")),
        ];
    };
    let plan = change(&text, &text).plan_if(differ);
    assert_eq!(
        short(&plan),
        "b install /missing, b install /other, b adjust, w adjust, a adjust, b backup --enable"
    );
    assert!(plan.risks.len() == 1 && plan.risks[0].contains("/other.replaced"));
    assert_contains(&plan.summary, &["b: gets /missing", "b: gets the timer"]);
    assert!(!change(&text, &text).steps_if(as_is).contains("backup"));
    let steps = Cluster::new(&text, class_request(&text, List::Local, "/x")).steps_if(differ);
    assert!(!steps.contains('/') && !steps.contains("backup") && !steps.contains("carried"));
}

#[test]
fn a_short_screen_has_a_change_once_for_all_hosts() {
    let mut cluster = change(&config("abc"), &(config("abc") + SCRUB));
    assert!(cluster.plan_if(as_is).summary.matches("+ [scrub]").count() > 1);
    cluster.request.is_brief = true;
    let summary = cluster.plan_if(as_is).summary;
    assert_eq!(summary.matches("+ [scrub]").count(), 1, "{summary}");
    assert_contains(&summary, &["b, c"]);
}

#[test]
fn risks_are_shown_with_the_previews_or_as_accepted() {
    let mut cluster = new_key();
    let cannot_start = || Line::new(CANNOT_START).means(Meaning::CannotStart);
    let harmless =
        |facts: &mut Facts| facts.hosts[0].answer = Answer::Preview(vec![cannot_start()]);
    let risky = |facts: &mut Facts| {
        harmless(facts);
        facts.hosts[0].loses_points = true;
        facts.hosts[1].answer = Answer::Preview(vec![
            Line::change("[service]", true),
            cannot_start(),
            Line::new(NEW_DATA).means(Meaning::NewData),
        ]);
    };
    assert_eq!(
        cluster.plan_if(risky).risks,
        [
            "the new undo settings destroy points of a",
            "the service cannot start on b"
        ]
    );
    for (consent, shown) in [
        (Consent::DryRun, [true, true]),
        (Consent::Ask, [false, true]),
        (Consent::Given, [false, false]),
    ] {
        cluster.request.consent = consent;
        let texts = [
            cluster.plan_if(harmless).summary,
            cluster.plan_if(risky).summary,
        ];
        assert_eq!(
            texts[1].contains("accepted: the new undo"),
            consent == Consent::Given
        );
        assert!(!texts[1].contains(NEW_DATA));
        assert_eq!(texts.map(|text| text.contains(CANNOT_START)), shown);
    }
}

#[test]
fn a_change_of_class_shows_any_other_edit_and_stops() {
    let old = config("ab");
    for (edited, line) in [
        (old.replace("2GiB", "64MiB"), "64MiB"),
        (old.clone() + SCRUB, "every"),
        (old.clone() + "carry = ['/etc/declined']\n", "/etc/declined"),
        (with_directory(&old), "/opt/new"),
    ] {
        for list in [List::Carry, List::Compare, List::Local] {
            for hosts in [0..1, 1..2, 0..2] {
                let mut cluster = change(&old, &old);
                complete(&mut cluster);
                cluster.machines[hosts]
                    .iter_mut()
                    .for_each(|machine| machine.write(&edited));
                cluster.request =
                    class_request(&cluster.machines[0].text().unwrap(), list, "/etc/crm");
                cluster.request.consent = Consent::Given;
                cluster.refuses(line, as_is);
            }
        }
    }
    carry("ab").refuses("would destroy points", |facts| {
        facts.hosts[1].loses_points = true
    });
    carry("ab").refuses("not set up yet", |facts| {
        facts.hosts[1].task = Some(Task::Join)
    });
    carry("ab").refuses("b: its file would", |facts| {
        (facts.hosts[1].file.bytes, facts.hosts[1].file_with_change) = (None, None)
    });
}

#[test]
fn a_change_of_class_accepts_the_differences_that_protect_leaves() {
    let mut cluster = carry("abw");
    assert!(cluster.steps_if(as_is).contains("w install"));
    cluster.machines[1].write(&config("abw").replace("2GiB", "32MiB"));
    cluster.machines[2].write(&without_service("abw"));
    let plan = cluster.plan_if(as_is);
    assert_eq!(
        short(&plan),
        "a put the carried files on the volume, a install, b install, b adjust, a adjust"
    );
    assert_contains(
        &plan.summary,
        &["follow the service:\n  /etc/crm", "+ undo_size = \"32MiB\""],
    );
    assert!(plan.risks.len() == 1 && plan.risks[0].contains("carried files replace"));
}

#[test]
fn the_plan_names_the_data_that_stays_behind() {
    let text = config("ab");
    let mounts = text.replace("'/srv/pbx'", "'/srv/pbx', more = '/srv/more'")
        + "[[volume]]\nname = 'more'\nsize = '1GiB'\n";
    for (cluster, words) in [
        (new_directory("ab"), "Only the files of a are copied"),
        (change(&with_directory(&text), &text), "/srv/pbx/opt/new"),
        (change(&mounts, &text), "stay on the volume more"),
        (change(&config("abc"), &text), "c leaves the config"),
        (
            change(&(text.clone() + "carry = ['/x']"), &text),
            "\"/x\" is no longer carried",
        ),
    ] {
        let warnings = cluster.plan_if(as_is).warnings;
        assert!(
            warnings.len() == 1 && warnings[0].text.contains(words),
            "{warnings:?}"
        );
    }
}

/// `REFRESH=1 integration/real/asterisk/adjust-all.sh killed` records the facts.
#[test]
fn a_new_directory_on_real_hosts_has_the_plan_of_the_model() {
    let json = include_str!("tests/new-directory.json");
    let facts: Facts = serde_json::from_str(json).unwrap();
    let real = plan(&facts, &request(&facts.hosts[0].file.text().unwrap())).unwrap();
    let steps = short(&real)
        .replace(&facts.hosts[0].name, "a")
        .replace(&facts.hosts[1].name, "b");
    assert_eq!(
        steps,
        "b stop, a protect, b install, b adjust, a adjust, b protect, b start"
    );
    assert!(real.risks.len() == 1 && real.risks[0].contains("ends its calls"));
    let mut cluster = new_directory("ab");
    cluster.machines[0].write(&cluster.request.text);
    assert_eq!(cluster.steps_if(as_is), steps);
}

#[test]
fn a_timer_without_a_repository_is_not_spread() {
    let steps = new_key().steps_if(|facts| facts.hosts[0].has_backup_timer = true);
    assert!(!steps.contains("backup"));
}

#[test]
fn only_a_host_that_protect_has_not_reached_takes_the_common_undo_size() {
    let no_undo = |text: &str| text.replace("[undo]\nsize = '2GiB'\n", "");
    let (protected, plain) = (config("ab"), without_service("ab"));
    for (ours, theirs, keeps_its_own) in [
        (&protected, no_undo(&plain), false),
        (&protected, plain.replace("2GiB", "1GiB"), true),
        (&protected, no_undo(&protected), true),
        (&plain, no_undo(&plain), true),
    ] {
        let mut cluster = change(ours, ours);
        cluster.machines[1].write(&theirs);
        let target = Target::of(&cluster.facts(), &cluster.request);
        assert_eq!(target.text.contains("undo_size"), keeps_its_own, "{theirs}");
    }
}

#[test]
fn the_question_names_a_move_to_the_host_of_an_interrupted_copy() {
    let mut cluster = new_directory("ab");
    cluster.active = Some(1);
    assert!(!cluster.plan_if(as_is).risks.concat().contains("moves"));
    cluster.machines[0].task = Some(Task::Copy);
    assert_contains(&cluster.plan_if(as_is).risks[0], &["moves from b to a"]);
}
