//! Asks on every host, and checks that `can-stop`, `restart` and `move` follow the verdict.

use integration::BOUND;

use crate::faults::Fault;
use crate::plan::{Kind, Node};
use crate::site::Site;
use crate::verdict::{self, Health, Verdict};
use crate::{Outcome, wait_for};

/// The causes with which a host cannot get the service.
const BARRING: [&str; 5] = [
    "node-down",
    "fenced",
    "disk-failed",
    "no-auto-failover",
    "service-unfit",
];

/// Returns the Secondaries and witnesses whose stop is refused.
pub(crate) fn check(site: &Site) -> Outcome<Vec<Node>> {
    // The hosts answer at different moments, so only a lasting difference is a fault.
    let mut result = Ok(Vec::new());
    wait_for(BOUND, || {
        result = compare_hosts(site);
        result.is_ok()
    });
    let mut refused = Vec::new();
    for verdict in result? {
        let host = verdict.seen_on;
        if verdict.serves == Some(host) {
            let causes = verdict
                .causes
                .iter()
                .filter(|c| BARRING.contains(&&*c.code));
            let mut barred = causes.filter_map(|cause| cause.node);
            if let Some(to) = barred.find(|to| *to != host && site.layout.hosts().contains(to))
                && site.has_failover
            {
                expect_refusal(
                    site,
                    &verdict,
                    &format!("replctl move {to}"),
                    "nothing was stopped",
                )?;
            }
        } else if reaches_primary(&verdict) && !verdict.may_stop.contains(&host) {
            expect_refusal(
                site,
                &verdict,
                "replctl restart --only repld",
                "nothing was restarted",
            )?;
            refused.push(host);
        }
    }
    Ok(refused)
}

/// Checks a cluster whose only faults are lost networks. Each loss is a cause, and the service goes
/// on. The `active` host may stop exactly if a standby has lost no network that it still reaches.
pub(crate) fn check_networks(site: &Site, active: Node) -> Outcome {
    let lost = |host| {
        site.faults.iter().filter_map(move |fault| match *fault {
            Fault::NoNetwork(at, network) if at == host => Some(network),
            _ => None,
        })
    };
    let is_fit = |host| lost(host).all(|network| lost(active).any(|own| own == network));
    let standbys = || site.layout.hosts().iter().filter(|host| **host != active);
    let may_stop = site.layout.kind != Kind::TwoAlone && standbys().any(|host| is_fit(*host));
    let is_right = |verdict: &Verdict| {
        let causes = verdict.causes.iter().filter(|c| c.code == "no-network");
        (verdict.health, verdict.serves) == (Health::Degraded, Some(active))
            && causes.count() == site.faults.len()
            && verdict.may_stop.contains(&active) == may_stop
    };
    wait_for(BOUND, || ask(site, active).is_ok_and(|v| is_right(&v)));
    let verdict = ask(site, active)?;
    if !is_right(&verdict) {
        return Err(format!(
            "after {:?}, {active} says: {}",
            site.faults, verdict.text
        ));
    }
    for to in standbys().filter(|host| !is_fit(**host)) {
        let command = format!("replctl move {to}");
        expect_refusal(site, &verdict, &command, "cut off from the network")?;
    }
    Ok(())
}

/// Whether only machines and cables have failed. A verdict may be too careful after other faults.
pub(crate) fn has_plain_faults(site: &Site) -> bool {
    let is_plain = |fault: &Fault| {
        matches!(
            fault,
            Fault::Off(_) | Fault::Frozen(_) | Fault::Cut(..) | Fault::OneWay(..)
        )
    };
    !site.has_forked && site.faults.iter().all(is_plain)
}

fn reaches_primary(verdict: &Verdict) -> bool {
    let answers = |node| !verdict.silent.contains(&node);
    answers(verdict.seen_on) && verdict.serves.is_some_and(answers)
}

/// Returns the verdict of each host.
fn compare_hosts(site: &Site) -> Outcome<Vec<Verdict>> {
    let all: Vec<_> = std::thread::scope(|scope| {
        let hosts = site.consoles().into_iter();
        let asked = Vec::from_iter(hosts.map(|host| scope.spawn(move || ask(site, host))));
        asked
            .into_iter()
            .map(|thread| thread.join().expect("no panic"))
            .collect::<Outcome<_>>()
    })?;
    for own in all
        .iter()
        .filter(|v| reaches_primary(v) && has_plain_faults(site))
    {
        let host = own.seen_on;
        let gist = |v: &Verdict| (v.health == Health::Ok, v.serves, v.may_stop.contains(&host));
        if let Some(primary) = all.iter().find(|v| Some(v.seen_on) == own.serves)
            && gist(primary) != gist(own)
        {
            return Err(format!(
                "{host} says: {}\nbut the Primary says: {}",
                own.text, primary.text
            ));
        }
    }
    Ok(all)
}

fn ask(site: &Site, host: Node) -> Outcome<Verdict> {
    let verdict = verdict::read(site, host)?;
    let done = site.machine(host).run("replctl can-stop");
    if verdict.silent.contains(&host) || (done.code == 0) == verdict.may_stop.contains(&host) {
        return Ok(verdict);
    }
    Err(format!(
        "can-stop on {host} exits {}, but: {}",
        done.code, verdict.text
    ))
}

fn expect_refusal(site: &Site, verdict: &Verdict, command: &str, words: &str) -> Outcome {
    let host = verdict.seen_on;
    let done = site.type_in(host, command);
    // A node that was only catching up may have done so meanwhile.
    let mut causes = verdict.causes.iter();
    let may_pass = causes.any(|cause| cause.code == "outdated" || cause.code == "inconsistent");
    if may_pass || done.code != 0 && done.message().contains(words) {
        return Ok(());
    }
    Err(format!(
        "`{command}` on {host} is not refused, although: {}",
        verdict.text
    ))
}
