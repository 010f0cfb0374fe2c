//! Checks that the screen, the metrics and `replctl check` have the verdict of the JSON.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use integration::BOUND;

use crate::faults::Fault;
use crate::plan::Node;
use crate::site::Site;
use crate::verdict::{self, Health, PAUSE};
use crate::{Outcome, wait_for};

pub(crate) const SECTION: &str = "\n[metrics]\nlisten = \"/run/metrics.sock\"\n";

/// The outputs are read at different moments, so only a lasting difference is a fault.
pub(crate) fn compare(site: &Site, host: Node) -> Outcome {
    let mut result = Ok(());
    wait_for(BOUND, || {
        result = compare_once(site, host).inspect_err(|_| std::thread::sleep(PAUSE));
        result.is_ok()
    });
    result
}

fn compare_once(site: &Site, host: Node) -> Outcome {
    let verdict = verdict::read(site, host)?;
    let differs = |what: &str| Err(format!("{host} says: {}\nbut {what}", verdict.text));
    if verdict.silent.contains(&host) {
        return Ok(());
    }
    let codes = BTreeSet::from_iter(verdict.causes.iter().map(|cause| &*cause.code));
    let has_difference = site
        .faults
        .iter()
        .any(|fault| matches!(fault, Fault::OtherFile(_) | Fault::NoNotify(_)));
    if has_difference
        && verdict.silent.is_empty()
        && verdict.serves.is_some()
        && (verdict.health == Health::Ok || !codes.contains("other-settings"))
    {
        return differs("the hosts differ");
    }
    let screen = verdict::screen(site.machine(host), "--verbose");
    let has_codes = |text: &str, codes: &BTreeSet<&str>| {
        codes.iter().all(|code| text.contains(&format!("[{code}]")))
    };
    let screen = screen
        .replace("is unknown here", "is down")
        .replace("is not in use", "is down");
    if !screen.starts_with(&format!("pbx is {}", verdict.health)) || !has_codes(&screen, &codes) {
        return differs(&format!("its screen is:\n{screen}"));
    }
    // The metrics leave the notices out.
    let page = scrape(site, host).map_err(|error| format!("no metrics on {host}: {error}"))?;
    let (healths, faults) = (
        labels(&page, "_cluster_health{", "health=\""),
        labels(&page, "_cluster_causes{", "code=\""),
    );
    if healths != [verdict.health.as_str()].into()
        || !faults.is_subset(&codes)
        || faults.is_empty() != (verdict.health == Health::Ok)
    {
        return differs(&format!("its metrics have {healths:?} and {faults:?}"));
    }
    let lines = site.machine(host).run("replctl check").stdout;
    if !has_codes(&lines, &faults) && !lines.contains("FAIL") && !codes.contains("not-admitted") {
        return differs(&format!("check prints:\n{lines}"));
    }
    Ok(())
}

fn scrape(site: &Site, host: Node) -> std::io::Result<String> {
    let (mut socket, mut page) = (
        UnixStream::connect(site.machine(host).path("/run/metrics.sock"))?,
        String::new(),
    );
    socket.set_read_timeout(Some(BOUND))?;
    socket.write_all(b"GET /metrics HTTP/1.1\r\nHost: pbx\r\nConnection: close\r\n\r\n")?;
    socket.read_to_string(&mut page).map(|_| page)
}

/// Returns the values of a label among a metric's samples that are not 0.
fn labels<'a>(page: &'a str, metric: &str, label: &str) -> BTreeSet<&'a str> {
    let samples = page
        .lines()
        .filter(|line| line.contains(metric) && !line.ends_with(" 0"));
    samples
        .filter_map(|line| line.split_once(label)?.1.split('"').next())
        .collect()
}
