//! Parses the command line of `replctl`, and dispatches to the verbs.

pub(crate) mod access;
mod address_in_use;
mod adjust;
mod all;
mod can_stop;
mod confirm;
mod events;
mod help;
mod helpers;
mod lost_points;
mod managed;
mod nagios;
mod new_config;
mod requests;
mod storage;
mod suggest;
mod top;
mod verb;
mod votes;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{CommandFactory, Parser};
use repl_base::Failure;
use repl_base::nodes::in_use::{self, Renamed};
use repl_base::nodes::only_config;
use repl_base::nodes::room::{Need, Survey};
use repl_base::nodes::send::{send, send_with_bar};
use repl_base::nodes::ssh::is_caller_brief;
use repl_base::system::host::host_name;
use repl_base::text::{Priority, log};
use repl_base::ui::bar::{Waiting, Watcher};
use repl_base::ui::explain;
use repl_base::ui::output::{is_brief, print, set_brief};
use repl_cluster::admin::ExitCode;
use repl_cluster::admin::client::{Client, status_of};
use repl_cluster::admin::protocol::Request;
use repl_cluster::config::{Config, DEFAULT_FILE, Node};
use repl_cluster::node::args::usage_line;
use repl_failover as failover;
use repl_service_check as check;
use repl_volume::attach;
use repl_volume::create::{self, Contents};

use crate::verbs::{certs, demo, dump, incident, init, ocf, verify};
use requests::{invalidate, show_status};
use verb::Verb;

/// Set up, operate and diagnose a replicated disk
#[derive(Debug, Parser)]
#[command(name = "replctl", version)]
pub struct Cli {
    /// The config file, identical on every host. If the default is missing, the only config beside it
    #[arg(long, global = true, display_order = 100, value_name = "FILE", default_value = DEFAULT_FILE)]
    config: PathBuf,
    /// The node to operate on [default: this host's name]
    #[arg(long, global = true, display_order = 100, value_name = "NAME")]
    node: Option<String>,
    /// Confirm with this name instead of a line on stdin; repeat it for each name that is asked for
    #[arg(long, global = true, display_order = 100, value_name = "NAME")]
    confirm: Vec<String>,
    /// Print all details on a terminal too, as in a pipe
    #[arg(long, global = true, display_order = 100)]
    verbose: bool,
    #[command(subcommand)]
    verb: Verb,
}

const EXIT_CODES: &str = "\
Exit codes:
  0   done
  1   failed; the message says why
  2   usage or config error
  3   repld of this node can not be reached
  10  no quorum: a majority of voters can not be reached, or did not promise
  11  another node is Primary
  12  in use: an NBD client is attached
  17  no access to up-to-date data";

/// Runs `replctl` with these arguments, prints any error, and returns the exit code.
pub fn main(args: impl IntoIterator<Item = OsString>) -> u8 {
    let args: Vec<_> = args.into_iter().collect();
    if let Some(code) = attach::helper::run_if_named(&args).or_else(|| helpers::run(&args)) {
        return code;
    }
    let (mut cli, matches) = match repl_base::ui::help::parse::<Cli>(command(), &args) {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() => {
            if args.len() == 1 {
                let _ = print(&help::main_path(&command()));
            }
            let text = suggest::suggestion(&args, &error)
                .unwrap_or_else(|| usage_line(&command(), &args, &error));
            let failure = Failure::Usage(text);
            if nagios::is_meant(&args) {
                return nagios::refuse(&failure);
            }
            log(Priority::Error, &failure.line());
            return failure.exit_code().into();
        }
        Err(help) => {
            let shown = match &args[1..] {
                [flag] if flag == "-h" => print(&help::main_path(&command())).map(drop),
                _ => repl_base::ui::help::show(&help),
            };
            let code = shown.map(|()| ExitCode::Done);
            return code.unwrap_or_else(|failure| failure.exit_code()).into();
        }
    };
    if let Verb::Ocf(args) = &cli.verb {
        return ocf::run(&cli.config, cli.node, args);
    }
    // `init` derives the file from its resource's name.
    if !only_config::is_named(&matches) && !matches!(cli.verb, Verb::Init(_)) {
        cli.config = only_config::or_default(&cli.config, cli.node.as_deref());
    }
    if let Verb::Status { nagios: true, .. } = cli.verb {
        return nagios::run(&cli.verb, &cli.config, cli.node);
    }
    let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stdout());
    set_brief(is_caller_brief().unwrap_or(is_terminal && !cli.verbose));
    let advice = managed::Way::for_command(&cli.verb, &cli.config, cli.node.as_deref());
    match run(cli) {
        Ok(()) => {
            advice.warn();
            ExitCode::Done.into()
        }
        Err(failure) => {
            log(Priority::Error, &advice.refusal(&failure));
            failure.exit_code().into()
        }
    }
}

/// Returns the full command definition, for completions and man pages.
pub fn command() -> clap::Command {
    help::complete(Cli::command())
}

fn run(cli: Cli) -> Result<(), Failure> {
    confirm::give(cli.confirm);
    match cli.verb {
        Verb::Demo(args) => return demo::run(args),
        Verb::Attach(ref args) => {
            // The config is optional here, because `--socket` replaces it.
            if let Ok(config) = Config::load(&cli.config) {
                let name = cli.node.clone().map_or_else(host_name, Ok)?;
                if let Ok((_, node)) = config.node(&name) {
                    access::require(&cli.verb, &config, node)?;
                    requests::refuse_other_node(node)?;
                }
            }
            if let Some(at) = &args.at {
                return repl_volume::undo::attach::attach(&cli.config, cli.node, args, at);
            }
            return attach::attach(&cli.config, cli.node, args);
        }
        Verb::Restore(args) if !args.needs_cluster() => {
            let name = cli.node.or_else(|| host_name().ok());
            return repl_protect::protect::restore::run_locally(
                &cli.config,
                name.as_deref(),
                &args,
                confirm::loss,
            );
        }
        Verb::Certs(args) if args.only_prints_secret() => {
            return repl_base::nodes::secret::print_new();
        }
        Verb::Detach(args) => return attach::detach(&args),
        Verb::DetachForAgent => {
            let name = cli.node.map_or_else(host_name, Ok)?;
            let config = in_use::choose(&cli.config, &name, Renamed::Follow).ok();
            let node = config
                .as_ref()
                .and_then(|(config, _)| config.node(&name).ok());
            return attach::agent::detach_all(node.map(|(_, node)| node));
        }
        Verb::AwaitLastUsers => return attach::await_last_users(),
        Verb::Hold(args) => return attach::hold(&args),
        Verb::Explain { code } => {
            return explain::explain(&code, Config::load(&cli.config).ok().as_ref());
        }
        Verb::Init(args) => {
            return init::init(
                &cli.config,
                args,
                confirm::is_interactive(),
                repl_drbd::prepare,
            );
        }
        Verb::Web {
            hash_password: Some(name),
        } => return repl_web::hash_password(&name),
        _ => {}
    }
    let named = cli.node.is_some();
    let name = cli.node.map_or_else(host_name, Ok)?;
    let config = match cli.verb {
        Verb::Adjust {
            all: true,
            yes,
            dry_run,
            timeout,
            facts,
            ..
        } => {
            let consent = repl_base::procedure::Consent::of(dry_run, yes);
            return adjust::adjust_all(&cli.config, &name, consent, timeout, facts);
        }
        Verb::Adjust {
            dry_run,
            timeout,
            json,
            ..
        } => {
            let lines = adjust::adjust(&cli.config, &name, dry_run, timeout * 1000)?;
            return adjust::print_lines(&lines, json);
        }
        Verb::Check {
            new_config: Some(file),
            ..
        } => return new_config::check(&file, &cli.config, &name),
        Verb::Incident(args) => return incident::run(&cli.config, &name, &args, events::sentences),
        // These verbs work on the file or the disks, or start a service from the file.
        Verb::Check { .. }
        | Verb::Certs(_)
        | Verb::Create { .. }
        | Verb::Drbd(_)
        | Verb::Pacemaker(_)
        | Verb::Protect(_)
        | Verb::Files(_)
        | Verb::Restore(_)
        | Verb::Dump { .. }
        | Verb::AddVolume { .. }
        | Verb::AutoFailover { .. }
        | Verb::Web { .. } => Config::load(&cli.config)?,
        Verb::Status { .. } | Verb::Top(_) | Verb::Events(_) | Verb::CanStop { .. } => {
            in_use::load(&cli.config, &name, Renamed::Follow)?
        }
        _ => in_use::load(&cli.config, &name, Renamed::Refuse)?,
    };
    let (_, node) = config.local_node(&name)?;
    access::require(&cli.verb, &config, node)?;
    if cli.verb.bypasses_daemon() {
        requests::refuse_other_node(node)?;
    }
    if matches!(cli.verb, Verb::AutoFailover { .. }) {
        repl_operate::outdated::publish_config(&config, node);
    }
    let (config, confirm) = (&config, |loss: &str| confirm::loss(&config.resource, loss));
    match cli.verb {
        Verb::Check { json, .. } => repl_check::check(config, node, &check::rows(), json),
        Verb::Certs(args) => {
            let answers =
                |config: &Config, other: &Node| Client::connect_remote(config, node, other).is_ok();
            // A config may be unusable until its secret exists, so `new` and `join` write that first.
            let is_roll = args.is_roll();
            let locked_out = config.nodes.iter().filter(|_| args.is_forced());
            let may_lose = Vec::from_iter(locked_out.map(|node| node.name.clone()));
            if is_roll {
                requests::refuse_edits_beside_tls(node, &may_lose)?;
            }
            let adjust = || {
                if !is_roll {
                    requests::refuse_edits_beside_tls(node, &may_lose)?;
                }
                requests::adjust_if_running(node, &may_lose)
            };
            certs::certs(config, node, args, &adjust, &answers)
        }
        Verb::Move(args) => repl_operate::relocate::run_command(config, node, &args),
        Verb::Drill(args) => {
            let result = repl_operate::relocate::drill::run(config, node, &args, &confirm);
            repl_base::nodes::events::keep_command(node, "drill", &result);
            result
        }
        Verb::Maintenance(args) => repl_operate::relocate::orders::maintenance(config, node, &args),
        Verb::Service(args) => repl_operate::relocate::orders::service(config, node, &args),
        Verb::Drbd(args) => repl_drbd::run(config, node, &args, &confirm::give_up_drbd),
        Verb::Protect(args) => repl_protect::protect::run(config, node, &args, &confirm),
        Verb::Files(args) => repl_protect::files::run(config, node, &args, &confirm),
        Verb::Restore(args) => repl_protect::protect::restore::run(config, node, &args, &confirm),
        Verb::CanStop { withdraw: true, .. } => Ok(can_stop::withdraw(node)?),
        Verb::CanStop {
            wait,
            announce,
            when_idle,
            ..
        } => can_stop::can_stop(config, node, Duration::from_secs(wait), announce, when_idle),
        Verb::Pacemaker(args) => repl_pacemaker::verb::run(config, node, &args),
        Verb::ReportPacemaker => repl_pacemaker::reporter::serve(
            config,
            node,
            repl_service::audit::leaks_under_pacemaker,
        ),
        Verb::AdoptDevices => attach::adopt_devices(config, node),
        Verb::HideStores => repl_volume::hiding::follow(config, node),
        Verb::ServePoint(args) => repl_volume::undo::attach::serve(config, node, &args),
        Verb::Backup(args) => repl_protect::backup::run(config, node, &args, &confirm),
        Verb::Restart(args) => crate::verbs::restart::run(config, node, &args),
        Verb::AutoFailover { can_resume } => failover::run(
            config,
            node,
            can_resume.as_deref(),
            repl_operate::relocate::give_to,
        ),
        Verb::Web { .. } => repl_web::run(config, node),
        Verb::Create {
            wipe,
            seed,
            adopt,
            allow_stale,
            allow_unmounted,
        } => {
            repl_check::refuse_hanging_snapshots(node)?;
            if !allow_unmounted {
                create::refuse_unmounted(config, node)?;
            }
            let contents = match (seed, adopt) {
                (true, _) => Contents::Seed,
                (_, true) => Contents::Image,
                _ => Contents::Zeroed,
            };
            if adopt && !allow_stale && (wipe || !node.meta_path().exists()) {
                create::refuse_stale(config, node)?;
            }
            if wipe {
                lost_points::warn_of_own(config, node);
            }
            let is_last =
                wipe && contents == Contents::Zeroed && storage::may_be_last_copy(config, node);
            if is_last {
                eprintln!(
                    "replctl: no other host answers with a current copy, so {} may have the only one",
                    node.name
                );
            }
            if is_last || wipe && confirm::is_interactive() {
                confirm::wipe(config, node, contents)?;
            }
            create::create(config, node, wipe, contents)?;
            Survey::of(config, node, [node], |_| Need::default()).warn();
            for text in create::copy_on_write::problems(config, node) {
                eprintln!("replctl: warning: {text}");
            }
            for problem in repl_check::of_sandbox(config, node) {
                eprintln!("replctl: warning: {problem}");
            }
            Ok(())
        }
        Verb::Invalidate { force, timeout } => {
            lost_points::warn_of_own(config, node);
            storage::warn_of_foreign_stores(config, node);
            confirm::invalidate(&config.resource, &node.name)?;
            storage::require_room_for_copy(config, node, &node.name, &node.name, false)?;
            invalidate(node, force, timeout * 1000)
        }
        Verb::Status {
            all: true,
            json,
            watch,
            ..
        } => {
            let show = || all::show_all(config, node, json, watch);
            repl_drbd::with_progress(show, config, node, json, watch)
        }
        Verb::Status { json, watch, .. } => {
            let show = || match is_brief() && !json && !watch && access::may_ask_peers(config, node)
            {
                true => all::show_brief(config, node, named),
                false => show_status(config, node, named, json, watch),
            };
            repl_drbd::with_progress(show, config, node, json, watch)
        }
        Verb::Top(args) => top::run(config, node, &args),
        Verb::Mark(args) => repl_volume::undo::mark::run(config, node, &args),
        Verb::Rewind(args) => crate::verbs::rewind::run(config, node, &args, &confirm),
        Verb::Undo(args) => repl_volume::undo::list::run(config, node, &args),
        Verb::RestoreVote => votes::restore_vote(config, node),
        Verb::OverruleWitness => votes::overrule_witness(config, node),
        Verb::Promote(args) => match args.force {
            true => votes::force(config, node, &args),
            false => votes::promote(node, args.timeout * 1000),
        },
        Verb::Demote { force } => send(node, &Request::Demote { force }),
        Verb::SuspendIo {
            timeout,
            max_hold: Some(verb::MaxHold::Seconds(limit)),
        } => {
            let id = storage::hold_for(node, timeout * 1000, limit)?;
            repl_base::ui::output::print(&format!("{id}\n")).map(drop)
        }
        Verb::SuspendIo {
            timeout,
            max_hold: None,
        } => storage::hold_for(node, timeout * 1000, storage::HOLD_SECONDS).map(drop),
        Verb::SuspendIo { timeout, .. } => {
            let timeout_ms = timeout * 1000;
            let bar = || Waiting::start("suspend-io", timeout_ms);
            send_with_bar(bar, node, &Request::SuspendIo { timeout_ms })
        }
        Verb::Upgrade { timeout } => requests::upgrade(node, timeout * 1000),
        Verb::ResumeIo { hold: Some(id), .. } => storage::end_hold(node, id),
        Verb::ResumeIo { .. } => storage::resume_io(node),
        Verb::Verify { stop: true, .. } => send(node, &Request::StopVerify),
        Verb::Verify {
            repair,
            zero_lost,
            rate,
            json,
            if_primary,
            ..
        } => {
            let options = verify::Options {
                repair: repair || zero_lost,
                bytes_per_second: rate.unwrap_or(0),
                json,
                if_primary,
            };
            match zero_lost {
                true => verify::zero_lost(node, &options, &confirm),
                false => verify::verify(node, &options),
            }
        }
        Verb::Connect { peer } => {
            let peer = known_peer(config, node, peer)?;
            send(node, &Request::Connect { peer })
        }
        Verb::Disconnect { peer } => {
            let peer = known_peer(config, node, peer)?;
            if confirm::is_interactive() {
                confirm::disconnect(config, &status_of(node)?, &peer)?;
            }
            send(node, &Request::Disconnect { peer })
        }
        Verb::Drop { peer, timeout } => {
            let peer = known_peer(config, node, peer)?;
            let timeout_ms = timeout * 1000;
            let bar = || Waiting::start("drop", timeout_ms);
            send_with_bar(bar, node, &Request::Drop { peer, timeout_ms })
        }
        Verb::Return { peer, timeout } => {
            let peer = known_peer(config, node, peer)?;
            storage::require_room_for_copy(config, node, &peer, &config.resource, true)?;
            let request = Request::Return {
                peer: peer.clone(),
                timeout_ms: timeout * 1000,
            };
            send_with_bar(|| Watcher::start(node, &peer), node, &request)
        }
        Verb::Replace { peer, timeout } => {
            let peer = known_peer(config, node, peer)?;
            repl_drbd::refuse_early_witness(config, node, &peer)?;
            confirm::replace(&peer)?;
            storage::require_room_for_copy(config, node, &peer, &config.resource, false)?;
            let request = Request::Replace {
                peer: peer.clone(),
                timeout_ms: timeout * 1000,
            };
            send_with_bar(|| Watcher::start(node, &peer), node, &request)
        }
        Verb::ConfirmStopped { peer } => {
            let peer = known_peer(config, node, peer)?;
            confirm::stopped(&peer)?;
            repl_base::nodes::stopped::confirm(config, node, &peer)
        }
        Verb::Resize {
            volume,
            size,
            force,
            grow,
            timeout,
        } => {
            let size = storage::new_size(config, &volume, size.as_deref())?;
            if force {
                lost_points::warn_of_cut(config, node, &volume, size);
                confirm::volume(&volume, "loses all data beyond its new size, on all nodes")?;
            }
            if grow {
                attach::check_growable(node, &volume)?;
            }
            let resized = repl_cluster::config::Volume::named(&volume, size);
            storage::resize(config, node, &resized, force, timeout * 1000)?;
            if !force {
                repl_drbd::warn_of_growth(node);
            }
            attach::follow_resize(node, &volume, grow)
        }
        Verb::AddVolume { volume, timeout } => {
            storage::add_volume(config, node, volume, timeout * 1000)
        }
        Verb::RemoveVolume { volume, timeout } => {
            lost_points::warn_of_cut(config, node, &volume, 0);
            confirm::volume(&volume, "is removed from all nodes, with its data")?;
            let timeout_ms = timeout * 1000;
            let bar = || Waiting::start("remove-volume", timeout_ms);
            send_with_bar(bar, node, &Request::RemoveVolume { volume, timeout_ms })
        }
        Verb::Dump {
            journal,
            meta,
            sums,
            verify,
            json,
        } => {
            let options = dump::Options {
                meta: !journal && !sums,
                journal: !meta && !sums,
                sums: !meta && !journal,
                verify,
                json,
            };
            dump::dump(config, node, options)
        }
        Verb::Events(args) => events::run(config, node, &args),
        Verb::Init(_)
        | Verb::Adjust { .. }
        | Verb::Explain { .. }
        | Verb::Incident(_)
        | Verb::Demo(_)
        | Verb::Attach(_)
        | Verb::Detach(_)
        | Verb::DetachForAgent
        | Verb::AwaitLastUsers
        | Verb::Hold(_)
        | Verb::Ocf(_) => Ok(()),
    }
}

fn known_peer(config: &Config, node: &Node, name: String) -> Result<String, Failure> {
    let peers = || config.nodes.iter().filter(|other| other.name != node.name);
    if peers().any(|peer| peer.name == name) {
        return Ok(name);
    }
    if name == node.name {
        return Err(usage!(
            "{name} is this node: name one of its peers, or run the command on the Primary"
        ));
    }
    let known: Vec<_> = peers().map(|peer| peer.name.as_str()).collect();
    let known = if known.is_empty() {
        "none".to_owned()
    } else {
        known.join(", ")
    };
    Err(Failure::NoSuchPeer {
        name,
        node: node.name.clone(),
        known,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_verb_sends_its_request_with_its_options_in_milliseconds() {
        let site = repl_testing::Site::new("abc");
        let repld = site.mock_repld();
        let (peer, timeout_ms) = (|| "pbx-c".to_owned(), 7000);
        for (line, request) in [
            ("demote", Request::Demote { force: false }),
            ("demote --force", Request::Demote { force: true }),
            (
                "promote --timeout 7",
                Request::Promote {
                    timeout_ms,
                    force: false,
                },
            ),
            (
                "suspend-io --timeout 7 --max-hold none",
                Request::SuspendIo { timeout_ms },
            ),
            ("upgrade --timeout 7", Request::Upgrade { timeout_ms }),
            ("connect pbx-c", Request::Connect { peer: peer() }),
            (
                "drop pbx-c --timeout 7",
                Request::Drop {
                    peer: peer(),
                    timeout_ms,
                },
            ),
            (
                "return pbx-c --timeout 7",
                Request::Return {
                    peer: peer(),
                    timeout_ms,
                },
            ),
            ("verify --stop", Request::StopVerify),
        ] {
            assert_eq!(main(site.command_line(line)), 0, "{line}");
            assert_eq!(repld.take_commands(), [request]);
        }
    }

    #[test]
    fn a_peer_is_any_other_node_of_the_config() {
        let site = repl_testing::Site::new("abc");
        let known = |name: &str| known_peer(&site.config, site.node(), name.into());
        assert!(known("pbx-a").unwrap_err().line().contains("is this node"));
        assert!(
            known("pbx")
                .unwrap_err()
                .line()
                .ends_with("are pbx-b, pbx-c")
        );
    }

    #[test]
    fn only_the_right_name_after_confirm_sends_an_irreversible_request() {
        let site = repl_testing::Site::new("abc");
        let repld = site.mock_repld();
        let peer = "pbx-c".to_owned();
        let request = Request::ConfirmStopped { peer };
        for (line, is_sent) in [
            ("confirm-stopped pbx-c --confirm pbx-c", true),
            ("confirm-stopped pbx-c --confirm pbx", false),
            ("--confirm pbx-b confirm-stopped pbx-c", false),
            ("--confirm pbx --confirm pbx-c confirm-stopped pbx-c", true),
        ] {
            assert_eq!(main(site.command_line(line)), if is_sent { 0 } else { 2 });
            let expected = Vec::from_iter(is_sent.then(|| request.clone()));
            assert_eq!(repld.take_commands(), expected, "{line}");
        }
    }

    #[test]
    fn each_meaning_of_undo_has_a_name_of_its_own() {
        let parsed = |line: &str| {
            let words = ["replctl"].into_iter().chain(line.split(' '));
            format!("{:?}", Cli::try_parse_from(words).unwrap())
        };
        for (new, old) in [
            ("points", "undo"),
            ("protect --revert", "protect --undo"),
            ("init --undo-size 1GiB", "init --undo 1GiB"),
        ] {
            assert_eq!(parsed(new), parsed(old));
        }
    }
}
