//! Explains why no node serves, and finds the way back to a Primary.

use replicator::internal::Ailment;

use super::fitness::flaws;
use super::quorum::reaches_majority_with;
use super::survey::{Service, Survey, ailment, is_connected};
use super::words::{after, are, list};
use super::{Cause, Urgency, older};
use crate::admin::last_host::LastHost;
use crate::admin::{Advice, Code, DiskState, Health, Membership, Report, Role, repairs};

fn has_disks(report: &Report, is_good: impl Fn(DiskState) -> bool) -> bool {
    !report.volumes.is_empty() && report.volumes.iter().all(|v| is_good(v.disk_state))
}

/// Whether the first promotion is still to come.
fn is_new(survey: &Survey<'_>) -> bool {
    let is_recreated = |report| ailment(report) == Some(Ailment::NotAdmitted);
    survey.reports().all(|r| r.epoch == 0 && !is_recreated(r))
}

fn has_foreign_stores(report: &Report) -> bool {
    ailment(report) == Some(Ailment::ForeignStores)
}

/// The Secondaries whose own state allows a promotion, once they have the newest records.
fn eligible<'a>(survey: &Survey<'a>) -> impl Iterator<Item = &'a Report> {
    survey.reports().filter(|report| {
        report.role == Role::Secondary
            && report.quorum == Some(true)
            && report.fenced != Some(true)
            && report.health != Health::Down
    })
}

/// Whether a node still reaches a majority without the peers that are connected, but could not
/// store its promise or its first record.
fn has_usable_votes(survey: &Survey<'_>, report: &Report) -> bool {
    let is_unusable = |name: &str| {
        survey.report(name).is_some_and(|peer| {
            let is_witness = peer.role == Role::Witness;
            has_foreign_stores(peer)
                || peer.has(Code::DiskFailed)
                || older::disk_hangs(peer)
                || is_witness && peer.has(Code::WitnessDisk)
        })
    };
    let mut connected = report.peers.iter().filter(|peer| is_connected(peer));
    !connected.any(|peer| is_unusable(&peer.name))
        || reaches_majority_with(report, |name| !is_unusable(name))
}

/// The nodes on which `promote` succeeds.
pub(super) fn candidates<'a>(survey: &Survey<'a>) -> impl Iterator<Item = &'a Report> {
    let is_ready_and_new = is_new(survey) && survey.names().all(|name| !survey.is_away(name));
    eligible(survey).filter(move |report| {
        (is_ready_and_new || has_disks(report, |disk| disk == DiskState::UpToDate))
            && has_usable_votes(survey, report)
    })
}

/// The members that can serve in place of a node that has lost its store. If that node has the
/// newest records, a promotion fetches them from its journal.
pub(super) fn substitutes<'a>(survey: &Survey<'a>) -> impl Iterator<Item = &'a Report> {
    let is_needed = survey.reports().any(has_foreign_stores);
    eligible(survey).filter(move |report| {
        is_needed
            && report.membership == Some(Membership::Member)
            && report.votes.superseded_by.is_none()
            && has_disks(report, |disk| {
                matches!(disk, DiskState::UpToDate | DiskState::Outdated)
            })
    })
}

/// The nodes that `auto-failover` is about to promote.
pub(super) fn heirs<'a>(survey: &Survey<'a>) -> impl Iterator<Item = &'a Report> {
    let is_automatic =
        survey.config.failover.is_some() && !is_new(survey) && !survey.in_maintenance();
    candidates(survey).filter(move |report| {
        is_automatic && !flaws(survey, report, None).any(|flaw| flaw.harm.is_grave())
    })
}

/// Returns the node with the longest log, and of several the first.
fn newest<'a>(reports: impl Iterator<Item = &'a Report>) -> Option<&'a Report> {
    reports.min_by_key(|report| std::cmp::Reverse((report.epoch, report.seq.durable)))
}

/// Returns an unreachable host that needs no votes, because the reachable ones are dropped (O1).
pub(super) fn unseen_last_host<'a>(survey: &Survey<'a>) -> Option<&'a str> {
    let mut hosts = survey.reports().filter(|r| r.role != Role::Witness);
    let unseen = LastHost::unseen(survey.config, hosts.clone().next()?);
    let are_dropped =
        hosts.all(|r| matches!(r.membership, Some(Membership::Dropped | Membership::Out)));
    unseen
        .into_iter()
        .find(|name| are_dropped && survey.is_away(name))
}

/// Returns the reason why nobody serves, in a few words.
pub(super) fn why(survey: &Survey<'_>, service: Service<'_>, causes: &[Cause]) -> String {
    let away = survey.names().filter(|name| survey.is_away(name));
    let down = after(
        ": ",
        &list(&Vec::from_iter(
            away.map(|name| (name, survey.absence(name).to_owned())),
        )),
    );
    if let Service::Stalled(primary) = service {
        let (name, has_quorum) = (&primary.node, primary.quorum != Some(false));
        let own = causes.iter().find(|c| c.node.as_ref() == Some(name));
        return match own.filter(|_| has_quorum) {
            Some(cause) => format!("{name} is Primary, but cannot serve ({})", cause.code),
            None => format!("{name} is Primary, but cannot serve without quorum{down}"),
        };
    }
    let waiting = |report: &&Report| ailment(report) == Some(Ailment::DataMissing);
    if survey.reports().next().is_none() {
        "no node answers".to_owned()
    } else if candidates(survey).next().is_some() {
        "no node is Primary".to_owned()
    } else if is_new(survey) {
        format!("the first promotion needs all nodes{down}")
    } else if let Some(report) = survey.reports().find(waiting) {
        report.state_headline()
    } else if survey.reports().any(|report| report.quorum == Some(true)) {
        "no node is Primary, and no reachable node can be promoted".to_owned()
    } else {
        format!("no node has quorum{down}")
    }
}

/// Returns the cause for the missing Primary, given the causes of the single nodes.
pub(super) fn cause(survey: &Survey<'_>, service: Service<'_>, known: &[Cause]) -> Option<Cause> {
    let config = survey.config;
    if survey.is_locked_out() {
        return None;
    }
    if let Some(cause) = kept_history(survey, service) {
        return Some(cause);
    }
    if let Some(best) = newest(heirs(survey)).or_else(|| newest(candidates(survey)))
        && !matches!(service, Service::Stalled(primary) if primary.quorum == Some(true))
    {
        let (text, step) = if config.failover.is_none() || is_new(survey) {
            let text = "promote this node, unless a cluster manager does that";
            let step = Advice::replctl(config, &best.node, text, "promote");
            ("no node is Primary", Some(step))
        } else if survey.in_maintenance() {
            ("no node is promoted during maintenance", None)
        } else {
            let step = heirs(survey)
                .next()
                .map(|_| repairs::failover_log(config, &best.node));
            ("auto-failover has not promoted a node yet", step)
        };
        return Some(Cause::new(Code::NoPrimary, None, Urgency::First, text).with(step));
    }
    if let Some(best) = newest(substitutes(survey).filter(|r| has_usable_votes(survey, r)))
        && matches!(service, Service::Absent)
    {
        let text = "promote this node; it fetches the newest writes from the other journals";
        let step = Advice::replctl(config, &best.node, text, "promote");
        let cause = Cause::new(Code::NoPrimary, None, Urgency::First, "no node is Primary");
        return Some(cause.with([step]));
    }
    let (code, text) = match service {
        Service::Stalled(primary) if primary.quorum != Some(false) => return None,
        Service::Stalled(primary) => (
            Code::NoQuorum,
            format!("{} reaches no majority, so I/O waits", primary.node),
        ),
        _ if survey.reports().next().is_none() => return None,
        _ if survey.is_complete() && !is_new(survey) && survey.reports().all(lacks_quorum) => {
            (Code::NoQuorum, "no node reaches a majority".to_owned())
        }
        _ if survey.is_complete() => (Code::NoPrimary, "no node can be promoted".to_owned()),
        _ => return survey.reports().find_map(|report| partial(survey, report)),
    };
    let cause = Cause::new(code, None, Urgency::LastResort, text);
    Some(cause.with(last_resort(survey, known)))
}

/// The cause while a witness votes for the history from before a forced promotion, as after
/// `restore-vote`. Each history can then get a Primary, and the operator has to choose.
fn kept_history(survey: &Survey<'_>, service: Service<'_>) -> Option<Cause> {
    let is_voting = |r: &&Report| r.role == Role::Witness && r.votes.superseded_by.is_none();
    let witness = &survey.reports().find(is_voting)?.node;
    let old = newest(survey.reports().filter(|report| {
        report.role == Role::Secondary
            && report.votes.superseded_by.is_some()
            && report.quorum == Some(true)
            && report.health != Health::Down
            && !survey.is_cut(&report.node, witness)
    }))?;
    let (old, forced) = (old.node.as_str(), old.votes.superseded_by.as_deref()?);
    if !matches!(service, Service::Absent) || !survey.is_complete() {
        return None;
    }
    let promote = |host: &str, other: &str| {
        let text = format!("to keep the data of {host}, promote it, and never {other}");
        Advice::replctl(survey.config, host, text, "promote")
            .losing(format!("every write that only {other} has"))
    };
    let can_serve = candidates(survey).any(|report| report.node == forced);
    let text = format!(
        "no node is Primary; {forced} was promoted by force, but {witness} votes for the older \
         history of {old}"
    );
    let cause = Cause::new(Code::NoPrimary, None, Urgency::First, text);
    let other_choice = can_serve.then(|| promote(forced, old));
    Some(cause.with([promote(old, forced)]).with(other_choice))
}

fn lacks_quorum(report: &Report) -> bool {
    report.quorum != Some(true)
}

/// The cause that one node's report shows, when the other nodes were not asked.
fn partial(survey: &Survey<'_>, report: &Report) -> Option<Cause> {
    let code = match ailment(report)? {
        Ailment::NoMajority => Code::NoQuorum,
        Ailment::DataMissing | Ailment::NeverPromoted => Code::NoPrimary,
        _ => return None,
    };
    let (name, text) = (report.node.as_str(), report.state_headline());
    let cause = Cause::new(code, Some(name), Urgency::LastResort, text);
    Some(cause.with([repairs::ask_all(survey.config, name)]))
}

/// Returns the step that continues without the nodes that are gone, if there are any.
fn last_resort(survey: &Survey<'_>, known: &[Cause]) -> Option<Advice> {
    // Nodes that only lack their connections lose nothing once these are back.
    let links = [Code::NotConnected, Code::Standalone, Code::Refused];
    let is_link = |c: &Cause| links.into_iter().any(|code| c.is(code)) && c.node.is_none();
    // A decision about the witness loses less than another forced promotion.
    let is_disputed = |r: &Report| !r.votes.withheld.is_empty() || r.votes.ahead.is_some();
    if !survey.is_complete()
        || is_new(survey)
        || substitutes(survey).next().is_some()
        || survey.reports().any(is_disputed)
        || known.iter().any(is_link)
        || survey.has_refusing_host()
    {
        return None;
    }
    let is_blank = |name: &&str| {
        let why = survey.report(name).and_then(ailment);
        matches!(why, Some(Ailment::NotAdmitted | Ailment::ForeignStores))
    };
    let away: Vec<_> = survey.names().filter(|n| survey.is_away(n)).collect();
    let blank: Vec<_> = survey.names().filter(is_blank).collect();
    let has_image = |report: &&Report| {
        has_disks(report, |disk| {
            !matches!(disk, DiskState::Inconsistent | DiskState::Failed)
        }) && ailment(report) != Some(Ailment::Conflict)
    };
    let survivor = newest(survey.reports().filter(has_image))?;
    let (config, host) = (survey.config, survivor.node.as_str());
    let diagnosis = survivor.diagnosis.as_ref();
    let is_primary = survivor.role == Role::Primary;
    if let ([other], 2) = (away.as_slice(), survey.names().count())
        && (is_primary || diagnosis.is_none_or(|diagnosis| diagnosis.can_succeed_alone))
    {
        return Some(repairs::confirm_stopped(config, host, other, is_primary));
    }
    let condition = match (away.as_slice(), blank.as_slice()) {
        ([], []) => return None,
        ([], blank) => format!("if the former disks of {} are gone", blank.join(" and ")),
        (away, _) => format!("if {} switched off and cannot come back", are(away)),
    };
    let lost = [away, blank].concat();
    let data: Vec<_> = lost.into_iter().filter(|n| !survey.is_witness(n)).collect();
    let holders = after(", which may be on ", &data.join(" or "));
    let silenced = survey.names().find(|name| survey.is_silenced(name));
    let calls = after(
        ", and the calls that wait on ",
        silenced.unwrap_or_default(),
    );
    let loss = format!("the acknowledged writes that have not reached {host}{holders}{calls}");
    Some(repairs::force(config, survivor, &condition).losing(loss))
}
