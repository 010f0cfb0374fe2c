//! `replctl rewind`: takes volumes back to a point, with ordinary writes on the Primary.
//!
//! `plan` decides, this file asks and handles the service, and `steps` has the order of the work.

mod apply;
mod clients;
mod differences;
mod file;
mod plan;
mod rescue;
mod site;
mod steps;

use std::time::Duration;

use clap::{ArgGroup, Args};
use repl_base::Failure;
use repl_base::system::signals;
use repl_base::ui::help::seconds;
use repl_base::ui::output::print;
use repl_base::ui::when::{Clock, When};
use repl_cluster::admin::Status;
use repl_cluster::admin::client::status_of;
use repl_cluster::config::{Config, Node};
use repl_operate::relocate::orders::{self, StopStart};
use repl_volume::undo::{mark, select};

use self::differences::Differences;
use self::file::{Header, Reader};
use self::plan::{Part, Plan, Planner};
use self::site::Site;
use self::steps::Rest;

const UNFINISHED: &str = "The rewind is unfinished: on the Primary, run replctl rewind --finish, \
                          or replctl rewind --abandon";
const INTERRUPTED: &str = "interrupted: replctl status shows how to finish or abandon the rewind";
const INTERRUPTED_WITH_SERVICE: &str = "interrupted, and the service may stay stopped: replctl status \
                                        --all shows how to go on";

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true)))]
pub(crate) struct RewindArgs {
    /// The point: a time such as 10:15 or '10m ago', a mark's name, or a record
    #[arg(
        long,
        value_name = "WHEN",
        group = "action",
        allow_hyphen_values = true
    )]
    to: Option<When>,
    /// The volumes to rewind [default: all]
    #[arg(value_name = "VOLUME", conflicts_with_all = ["finish", "abandon"])]
    volumes: Vec<String>,
    /// Complete an interrupted rewind
    #[arg(long, group = "action")]
    finish: bool,
    /// Restore the state before an interrupted rewind; if this node lacks that state, unlock the
    /// half rewound volumes
    #[arg(long, group = "action")]
    abandon: bool,
    /// Only start the service, if the stop with this version has outlived its rewind
    #[arg(long, value_name = "VERSION", conflicts_with_all = ["to", "finish"], hide = true)]
    rescue: Option<u64>,
    /// Write zeroes for the blocks that were unreadable at the point, instead of refusing
    #[arg(long)]
    zero_lost: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Give up if repld or the service makes no progress for this many seconds
    #[arg(long, value_name = "SECS", default_value_t = 120, value_parser = seconds(1))]
    timeout: u64,
}

/// Runs the verb. `confirm` gets the loss, and fails unless the operator accepts it.
pub(crate) fn run(
    config: &Config,
    node: &Node,
    args: &RewindArgs,
    confirm: &dyn Fn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let clock = Clock::system();
    // Only this node's own `repld` may judge the claims of its file.
    status_of(node)?;
    let timeout = Duration::from_secs(args.timeout);
    let site = &Site::enter(config, node, timeout, args.zero_lost)?;
    if let Some(version) = args.rescue {
        return rescue::run(site, version);
    }
    let left = leftover(site)?;
    let report = mark::ready_primary(node)?;
    if args.to.is_none() && report.rewinds().next().is_none() {
        if args.abandon {
            bail!(
                "no rewind is unfinished; to undo a finished one, rewind to the mark \
                 before it, which replctl points lists"
            );
        }
        print("no rewind is unfinished\n")?;
        return resume_service(site, false);
    }
    if let Some((header, rest)) = left.as_ref().filter(|_| args.finish)
        && (*rest == Rest::Unlocking || is_intact(site))
    {
        let _warned = signals::warn_of_interrupt(INTERRUPTED);
        return complete(site, header, *rest);
    }
    // The newest records, such as the marks of an interrupted run, may have no points yet.
    select::await_write_back(node, site.timeout)
        .map_err(|why| failed!("this node cannot rewind now, because {why}; see replctl status"))?;
    let planner = Planner::new(site, &report, clock)?;
    let mut plan = match &args.to {
        Some(when) => planner.to(when, &args.volumes)?,
        None if args.finish => planner.finish()?,
        None => planner.abandon()?,
    };
    let stops_service = clients::needs_stop(site, &report, &plan)?;
    if stops_service {
        plan.loss += match plan.leaves_damage() {
            true => "; the service stays stopped",
            false => "; the service is stopped meanwhile, and its calls end",
        };
    }
    match plan.loss.as_str() {
        "" => {}
        loss if args.yes => eprintln!("replctl: {loss}"),
        loss => confirm(loss)?,
    }
    let owes_start = left.is_some_and(|(header, _)| header.starts_service);
    carry_out(site, &report, &plan, stops_service, owes_start)
}

/// Returns this host's rewind file, if it can still be used. Deletes one that never can.
fn leftover(site: &Site<'_>) -> Result<Option<(Header, Rest)>, Failure> {
    let (path, rest) = match site.names.written.exists() {
        true => (&site.names.written, Rest::Unlocking),
        false => (&site.names.ready, Rest::Writes),
    };
    match Reader::open(path) {
        Ok((header, _)) if !header.volumes.iter().any(|v| site.has_ended(&v.lease)) => {
            return Ok(Some((header, rest)));
        }
        Ok((header, _)) if rest == Rest::Unlocking && holds_all_locks(site, &header)? => {
            return Ok(Some((header, rest)));
        }
        Ok(_) => eprintln!("replctl: deleting {}, which is out of date", path.display()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => {
            eprintln!("replctl: warning: ignoring {}: {error}", path.display());
            return Ok(None);
        }
    }
    site.names
        .remove_all()
        .map_err(|error| site.file_failure(error))?;
    Ok(None)
}

/// Whether some volumes are locked, and only by the leases in `header`.
fn holds_all_locks(site: &Site<'_>, header: &Header) -> Result<bool, Failure> {
    let live = header
        .volumes
        .iter()
        .filter(|v| !site.has_ended(&v.lease))
        .count();
    Ok(live > 0 && live == status_of(site.node)?.rewinds().count())
}

fn is_intact(site: &Site<'_>) -> bool {
    let warn = |error| eprintln!("replctl: warning: ignoring {}", site.file_failure(error));
    Reader::verify(&site.names.ready).map_err(warn).is_ok()
}

fn carry_out(
    site: &Site<'_>,
    report: &Status,
    plan: &Plan,
    stops_service: bool,
    owes_start: bool,
) -> Result<(), Failure> {
    let writes = plan.parts.iter().any(|part| part.target.is_some());
    // New locks make the earlier run's file useless, and that may be the last copy of its point.
    if writes && plan.parts.iter().any(Part::is_partial) {
        Differences::open(site, &plan.parts, None)?.check_space(true)?;
    } else if writes {
        // A lack of room must show before the service stops, or a volume is locked.
        let mut differences = Differences::open(site, &plan.parts, None)?;
        let has_room = (differences.check_space(false)).and_then(|()| differences.check_hosts());
        has_room.map_err(|why| steps::leaving(&why, "Nothing was rewound"))?;
    }
    let _warned = signals::warn_of_interrupt(match stops_service {
        true => INTERRUPTED_WITH_SERVICE,
        false => INTERRUPTED,
    });
    let is_stopped = report.service.as_ref().is_some_and(|s| s.stopped);
    if stops_service {
        let stopped = match plan.leaves_damage() {
            true => order(site, StopStart::Stop),
            false => rescue::stop_service(site),
        };
        stopped.map_err(|why| steps::leaving(&why, "Nothing was rewound"))?;
    } else if is_stopped && plan.leaves_damage() {
        // A newer order keeps the rescue of the interrupted run, on any host, from a start.
        if let Err(why) = order(site, StopStart::Stop) {
            eprintln!("replctl: warning: {}", why.line());
        }
    }
    let starts_service = (stops_service || owes_start) && !plan.leaves_damage();
    match steps::prepare(site, report, plan, starts_service) {
        Ok(header) => complete(
            site,
            &header,
            if writes { Rest::Writes } else { Rest::Closing },
        ),
        Err(failure) if steps::is_unlocked(site) => {
            if let Err(why) = resume_service(site, stops_service) {
                eprintln!("replctl: {}", why.line());
            }
            Err(steps::leaving(&failure, "Nothing was rewound"))
        }
        Err(failure) => Err(steps::leaving(&failure, UNFINISHED)),
    }
}

fn complete(site: &Site<'_>, header: &Header, rest: Rest) -> Result<(), Failure> {
    steps::complete(site, header, rest).map_err(|why| steps::leaving(&why, UNFINISHED))?;
    // The service must start even if the terminal is gone.
    let printed = print(&header.outcome).map(drop);
    resume_service(site, header.starts_service).and(printed)
}

/// Starts the service if the rewind has stopped it. Otherwise says how to start a stopped one.
fn resume_service(site: &Site<'_>, starts: bool) -> Result<(), Failure> {
    if starts {
        eprintln!("replctl: {}", order(site, StopStart::Start)?);
        return rescue::disarm(site);
    }
    if status_of(site.node).is_ok_and(|r| r.service.is_some_and(|service| service.stopped)) {
        eprintln!("replctl: the service is stopped until you run replctl service start");
    }
    Ok(())
}

fn order(site: &Site<'_>, action: StopStart) -> Result<String, Failure> {
    orders::switch_service(site.config, site.node, action, site.timeout.as_secs())
}
