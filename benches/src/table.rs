//! Formats the results as a Markdown page.

use std::fmt::Write as _;

use crate::cost::Cost;
use crate::jobs::BASELINE;
use crate::lower_bound::LowerBound;
use crate::results::{Cell, Results, Round, Section};
use crate::storage::FlushCost;

/// Returns the page.
#[must_use]
pub fn render(results: &Results) -> String {
    let mut text = format!(
        "# Side by side\n\n\
         Made by `cargo side-by-side`; `docs/internals/performance.md` explains the method and the results. {}.\n\n\
         Rates and latencies are medians over the rounds, and \"range\" gives the lowest and highest rate. \"p99\" is the 99th percentile of the \
         latency. A sum has one term for each process. For repld these are the Primary, then the two Secondaries. For the qemu-nbd quorum they are \
         the server that the client connects to, then its two back ends.\n",
        results.conditions()
    );
    let measured = |section: &&Section| !section.cells.is_empty();
    for section in results.sections.iter().filter(measured) {
        let _ = write!(text, "\n## With {}\n\n", section.medium.title());
        if let Some(flush) = section.flush {
            let _ = writeln!(text, "{}\n", disk(flush));
        }
        if let Some(LowerBound { median_us, p99_us }) = section.lower_bound {
            let _ = writeln!(
                text,
                "The measured lower bound for a write at depth 1 to three nodes is \
                 {median_us:.0} us (p99: {p99_us:.0} us). It is the time that bare system calls need \
                 to send the write over sockets to three journals.\n"
            );
        }
        section_table(&mut text, section);
        stalls(&mut text, section);
        fault_table(&mut text, section);
    }
    if !results.skipped.is_empty() {
        let _ = write!(text, "\n## Skipped\n\n");
        for what in &results.skipped {
            let _ = writeln!(text, "- {what}");
        }
    }
    text
}

fn disk(cost: FlushCost) -> String {
    format!(
        "On this disk a 4 KiB write takes {:.0} us, a flush after it {:.0} us, and a durable write \
         {:.0} us. Durable 8 KiB writes to three files at once, as to three journals, take {:.0} us \
         (p99: {:.0} us). A 4 KiB round trip over loopback TCP takes {:.0} us.",
        cost.write_us,
        cost.flush_us,
        cost.durable_write_us,
        cost.three_writes_us,
        cost.three_writes_p99_us,
        cost.round_trip_us,
    )
}

fn section_table(text: &mut String, section: &Section) {
    let _ = write!(
        text,
        "| job | system | per second | range | mean us | p99 us | x {BASELINE} | durable | CPU us per operation | system calls per operation | disk flushes per operation |\n\
         |---|---|--:|--:|--:|--:|--:|---|---|---|--:|\n"
    );
    for job in section.jobs() {
        for (number, cell) in section.of_job(job).enumerate() {
            let title = if number == 0 { job.title } else { "" };
            let (least, most) = cell.range();
            let durable = if cell.is_durable() { "yes" } else { "no" };
            let _ = writeln!(
                text,
                "| {title} | {} | {:.0} | {least:.0} to {most:.0} | {:.0} | {} | {} | {durable} | {} | {} | {} |",
                cell.system.title,
                cell.iops(),
                cell.mean_us(),
                cell.p99_us()
                    .map_or("-".to_owned(), |us| format!("{us:.0}")),
                section
                    .ratio(cell)
                    .map_or("-".to_owned(), |ratio| format!("{ratio:.2}")),
                shares(cell, 1, |cost| Some(cost.cpu_us_per_op)),
                shares(cell, 2, |cost| cost.syscalls_per_op),
                cell.flushes_per_op()
                    .map_or("-".to_owned(), |flushes| format!("{flushes:.2}")),
            );
        }
    }
}

/// Warns of each row in which QEMU's quorum may have waited for TCP's delayed acknowledgements.
fn stalls(text: &mut String, section: &Section) {
    const DELAY_US: f64 = 40_000.0;
    let is_stalled = |round: &Round| round.measured.p99_us.is_some_and(|us| us >= DELAY_US);
    for cell in &section.cells {
        if cell.system.name.starts_with(BASELINE) && cell.rounds.iter().any(is_stalled) {
            let _ = writeln!(
                text,
                "\n**Do not rely on the ratios of \"{}\".** In a round, \"{}\" had a p99 of 40 ms or more, which \
                 is TCP's delay for acknowledgements. `docs/internals/performance.md` shows how to turn that off.",
                cell.job.title, cell.system.title
            );
        }
    }
}

/// Appends the table of p99 ratios, if any system with a fault was measured.
fn fault_table(text: &mut String, section: &Section) {
    let mut rows = String::new();
    for cell in &section.cells {
        if let Some(ratio) = section.p99_ratio(cell) {
            let (job, system) = (cell.job.title, cell.system.title);
            let _ = writeln!(rows, "| {system} | {job} | {ratio:.2} |");
        }
    }
    if !rows.is_empty() {
        let _ = write!(
            text,
            "\np99 latency with one bad node, as a multiple of p99 latency with three healthy nodes:\n\n| system | job | factor |\n|---|---|--:|\n{rows}"
        );
    }
}

/// Formats a total with one term per process, such as "6.0 = 3.0 + 2.0 + 1.0".
fn shares(cell: &Cell, digits: usize, of: impl Fn(&Cost) -> Option<f64> + Copy) -> String {
    let Some(sum) = cell.sum(of) else {
        return "-".to_owned();
    };
    let all: Vec<String> = cell
        .costs
        .iter()
        .filter_map(of)
        .map(|share| format!("{share:.digits$}"))
        .collect();
    if all.len() == 1 {
        format!("{sum:.digits$}")
    } else {
        format!("{sum:.digits$} = {}", all.join(" + "))
    }
}

#[cfg(test)]
mod tests {
    use crate::results::tests::results;

    #[test]
    fn a_stall_of_the_quorum_is_named_and_a_slow_round_of_ours_is_not() {
        let mut results = results();
        for (cell, p99_us, is_named) in [(1, 39e3, false), (0, 45e3, false), (1, 45e3, true)] {
            for cell in &mut results.sections[0].cells {
                cell.rounds
                    .iter_mut()
                    .for_each(|r| r.measured.p99_us = None);
            }
            results.sections[0].cells[cell].rounds[2].measured.p99_us = Some(p99_us);
            assert_eq!(super::render(&results).contains("Do not rely"), is_named);
        }
    }

    #[test]
    fn every_row_has_every_column() {
        let text = super::render(&results());
        let rows: Vec<&str> = text.lines().filter(|line| line.starts_with('|')).collect();
        let (rows, injected) = rows.split_at(2 + 4);
        for row in rows {
            assert_eq!(row.matches('|').count(), 12, "{row}");
        }
        assert_eq!(injected.len(), 2 + 1, "{text}");
        assert!(injected[2].ends_with("| 2.00 |"), "{}", injected[2]);
        assert!(
            rows[2].contains("| 2.00 | yes | 12.5 | - | 0.50 |"),
            "{}",
            rows[2]
        );
    }
}
