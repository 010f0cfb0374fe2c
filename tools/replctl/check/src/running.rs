//! The health of this node's running `repld`, so that `check` and `status` agree.

use repl_base::system::processes;
use repl_base::system::systemd::{self, Property};
use repl_base::ui::explain::Code;
use repl_cluster::admin::Problem;
use repl_cluster::admin::client::{ClientError, status_of};
use repl_cluster::admin::{Diagnosis, Health, Severity, Status};
use repl_cluster::config::{Config, Node};
use repl_cluster::node::attached::{UsedDevice, used_devices};

use crate::host::{Host, Outcome};

/// Returns the report of `repld`, or `None` if it is not running. `Err` means that it hangs.
pub(super) fn report(config: &Config, node: &Node) -> Result<Option<Status>, Problem> {
    let name = &node.name;
    let pid = repl_cluster::node::running::find(&config.file, name).map(|daemon| daemon.pid);
    if let Some(pid) = pid.filter(|pid| is_stopped(*pid)) {
        let seen = format!("repld on {name} is stopped by a signal");
        let remedy = format!("run kill -CONT {pid}");
        return Err(Problem::failure(Code::NoAnswer, seen).fix(remedy));
    }
    match status_of(node) {
        Err(ClientError::Late(waited)) => {
            let seen = format!(
                "repld on {name} did not answer within {} s",
                waited.as_secs()
            );
            let remedy = format!(
                "run journalctl -u repld@{} to see what it waits for",
                config.resource
            );
            Err(Problem::failure(Code::NoAnswer, seen).fix(remedy))
        }
        answer => Ok(answer.ok()),
    }
}

fn is_stopped(pid: i32) -> bool {
    processes::stat(pid).is_some_and(|stat| stat.state == 'T')
}

fn masked_unit(config: &Config) -> Option<Problem> {
    let unit = systemd::repld_unit(config).filter(|_| systemd::is_present())?;
    let state = systemd::value(Property::LoadState, &unit).ok()?;
    (state == "masked").then(|| {
        Problem::warning(
            Code::NodeDown,
            format!("{unit} is masked, so it cannot start"),
        )
        .fix(format!("run systemctl unmask {unit}"))
    })
}

/// Returns the findings of the running `repld`. Without one, returns only the faults that follow
/// from its absence.
pub(super) fn check(host: &Host<'_>) -> Vec<Outcome> {
    let (config, node) = (host.config, host.node);
    let dead = |device: &UsedDevice| as_failure(device.finding(config, node, None));
    let is_new = |report: &Status| {
        let is_sound = report.findings.is_empty() && report.health != Health::Down;
        is_sound
            && report
                .diagnosis
                .iter()
                .any(Diagnosis::awaits_first_promotion)
    };
    let mut found = match status_of(node) {
        Ok(report) if report.health == Health::Ok && report.findings.is_empty() => {
            return vec![Ok("repld runs, and reports no fault".into())];
        }
        Ok(report) if is_new(&report) => {
            return vec![Ok("repld runs, and is not in use yet".into())];
        }
        Ok(report) => problems(config, &report),
        Err(ClientError::Absent { .. }) => {
            let devices = used_devices(node);
            let dead = devices.iter().filter(|d| !d.reconnects()).map(dead);
            Vec::from_iter(dead.chain(masked_unit(config)))
        }
        Err(error @ ClientError::SocketGone(_)) => {
            vec![Problem::failure(Code::SocketLost, error.to_string())]
        }
        // The lines about `run_dir` explain a socket that cannot exist.
        Err(_) if !host.is_running => Vec::new(),
        Err(error) => vec![Problem::unchecked("the health of repld", error)],
    };
    // The screen has its own audit, but only `auto-failover` remembers files that are closed by now.
    let audit = || host.problems().filter(|told| told.is(Code::NotReplicated));
    found.retain(|new| !audit().any(|told| new.text.contains(&told.text)));
    // Scripts rely on the exit code: a fault that `check` rates as a warning stays one.
    for new in &mut found {
        if (host.problems()).any(|told| told.code == new.code && !told.is_failure()) {
            new.severity = Severity::Degraded;
        }
    }
    found.into_iter().map(Err).collect()
}

fn as_failure(mut problem: Problem) -> Problem {
    problem.severity = Severity::Down;
    problem
}

/// Returns a problem for each finding of the report, and one for the rest of `health_reason`.
fn problems(config: &Config, report: &Status) -> Vec<Problem> {
    let rated = |finding: &Problem| match finding.severity {
        Severity::Notice => finding.clone(),
        _ => as_failure(finding.clone()),
    };
    let mut found = Vec::from_iter(report.findings.iter().map(rated));
    // The state of the replication is only a warning: a new cluster has to pass `check` before
    // its first promotion, and so does a node that is catching up.
    let rest = report.state_reason();
    if !rest.is_empty() {
        let mut codes = report.codes(config).into_iter();
        let code = codes.find(|code| !report.has(*code));
        let seen = format!("{} is {}: {rest}", report.node, report.health);
        found.push(Problem::warning(code.unwrap_or(Code::NodeFault), seen));
    }
    found
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::faults::not_replicated;

    use super::*;

    #[test]
    fn a_finding_of_an_earlier_audit_is_shown_unless_the_screen_has_it() {
        let site = repl_testing::Site::new("abc");
        let repld = site.mock_repld();
        let [current, closed] = ["keeps data in /sounds", "has written to /calls/1.wav"]
            .map(|text| Problem::warning(Code::NotReplicated, text));
        let findings = [&current, &closed].map(|found| not_replicated("a", found));
        repld.change(|r| *r = Status::merge(r.clone(), findings.into()));
        let mut host = Host::new(&site.config, site.node());
        host.lines = vec![("audit", Err(current))];
        let found = check(&host).into_iter().map(Result::unwrap_err);
        let audited = found.filter(|problem| problem.is(Code::NotReplicated));
        assert_eq!(
            Vec::from_iter(audited.map(|problem| problem.text)),
            ["on a, has written to /calls/1.wav"]
        );
    }

    #[test]
    fn a_fault_fails_unless_it_is_a_notice_or_check_has_rated_it_a_warning() {
        let site = repl_testing::Site::new("abc");
        let repld = site.mock_repld();
        let findings = [
            (Code::LittleSpace, Severity::Degraded),
            (Code::Stopping, Severity::Notice),
        ];
        let findings = findings.map(|(code, severity)| Problem::new(code, severity, code.name()));
        repld.change(|r| r.diagnosis = Some(Diagnosis::default()));
        repld.change(|r| *r = Status::merge(r.clone(), findings.into()));
        for (earlier, fails) in [
            (Problem::warning(Code::LittleSpace, ""), false),
            (Problem::warning(Code::NoTls, ""), true),
            (Problem::failure(Code::LittleSpace, ""), true),
        ] {
            let mut host = Host::new(&site.config, site.node());
            host.lines = vec![("config", Ok(String::new())), ("space", Err(earlier))];
            let found = check(&host).into_iter().map(Result::unwrap_err);
            assert_eq!(
                Vec::from_iter(found.map(|problem| problem.is_failure())),
                [fails, false, false]
            );
        }
    }
}
