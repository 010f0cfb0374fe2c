//! Formats the age of the last good backup.

use repl_cluster::admin::Status;

/// Returns the line about the newest good backup in these reports. It is empty without `[backup]`.
pub fn line<'a>(reports: impl IntoIterator<Item = &'a Status>) -> String {
    let all = Vec::from_iter(
        reports
            .into_iter()
            .filter_map(|r| Some((&r.node, r.backup.as_ref()?))),
    );
    if all.is_empty() {
        return String::new();
    }
    let good = all
        .iter()
        .filter_map(|(_, b)| b.results.good.as_ref().zip(b.age_seconds));
    let mut facts = vec![match good.max_by_key(|(run, _)| run.order) {
        Some((run, seconds)) => format!("last good backup {} ago, on {}", age(seconds), run.node),
        None => "no good backup yet".to_owned(),
    }];
    let ended = all.iter().filter_map(|(_, b)| b.results.last.as_ref());
    let last = ended.max_by_key(|run| run.order);
    if last.is_some_and(|run| run.damaged) {
        facts.push("the repository is damaged".to_owned());
    }
    let running = all.iter().filter(|(_, backup)| backup.running);
    facts.extend(running.map(|(node, _)| format!("a backup is running on {node}")));
    format!("  {}\n", facts.join("; "))
}

pub(super) fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
