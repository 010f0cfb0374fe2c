//! Checks that the journal and stores hold this node's data. Device names can change at a reboot.

use std::io::ErrorKind;
use std::path::Path;

use repl_base::nodes::on_disk::Disk;
use repl_base::ui::explain::Code;
use repl_cluster::admin::Problem;
use repl_cluster::admin::next_steps::start_error;
use repl_cluster::config::Volume;
use repl_cluster::node::stores;
use replicator::recover::{RecoverError, recover};

use crate::host::{Host, Outcome};
use crate::start::as_created;

pub(super) fn journal(host: &Host<'_>) -> Option<Outcome> {
    (host.contents.get_or_init(|| check(host)).clone()).filter(is_about_journal)
}

pub(super) fn stores(host: &Host<'_>) -> Option<Outcome> {
    (host.contents.get_or_init(|| check(host)).clone()).filter(|found| !is_about_journal(found))
}

fn is_about_journal(outcome: &Outcome) -> bool {
    (outcome.as_ref()).is_err_and(|problem| problem.code == Code::WrongJournal)
}

/// Runs the same checks as `repld` at its start. Other checks report files that cannot be read.
fn check(host: &Host<'_>) -> Option<Outcome> {
    let (config, node) = (&as_created(host), host.is_data().then_some(host.node)?);
    let replica = config.replica(config.node(&node.name).ok()?.0).ok()?;
    let open = |path: &Path| Disk::open(path).ok();
    let (mut meta, mut sums) = (open(&node.meta_path())?, open(&node.sums_path())?);
    let mut journal = open(&node.journal_path())?;
    let path = node.journal_path();
    let path = path.display();
    let recovered = match recover(&mut meta, &mut journal, &mut sums, &replica) {
        Ok(recovered) => recovered,
        Err(error @ RecoverError::Label(_)) => {
            let error = start_error(error);
            let text = format!("{path}: {}{error}", stores::about_journal(config, node));
            return Some(Err(Problem::failure(Code::WrongJournal, text)));
        }
        // An earlier failure, such as a damaged superblock, is the cause.
        Err(_) if host.problems().any(Problem::is_failure) => return None,
        Err(why) => {
            let why = start_error(why);
            return Some(Err(Problem::unchecked("the contents of the stores", why)));
        }
    };
    // A store that cannot be located or opened is reported with its cause, not as a wrong disk.
    let is_hidden = |name: &str| {
        let opened = std::fs::File::open(node.store_path(&Volume::named(name, 0)));
        let is_denied = opened.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
        is_denied || stores::is_store_unlocated(config, node, name)
    };
    let volumes = &recovered.superblock.volumes;
    if volumes.iter().any(|(_, v)| is_hidden(&v.name)) {
        return None;
    }
    let findings = stores::look(config, node, &recovered, |at| {
        let bytes = recovered.superblock.volumes.bytes(at.volume);
        open(&at.path).filter(|store| store.bytes() >= bytes)
    });
    if findings.strange.any() {
        Some(Err(Problem::failure(Code::WrongStore, findings.advice)))
    } else {
        Some(Ok("the stores match this node's metadata".into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_testing::Site;
    use repl_volume::create::{Contents, create};

    #[test]
    fn a_store_that_lacks_one_block_and_the_journal_of_a_twin_are_refused() {
        let (site, twin) = (Site::new("a"), Site::new("a"));
        for site in [&site, &twin] {
            create(&site.config, site.node(), false, Contents::Zeroed).unwrap();
        }
        let code_of = |outcome: Outcome| outcome.err().map(|problem| problem.code);
        let found = || check(&Host::new(&site.config, site.node())).map(code_of);
        let store = std::fs::File::options()
            .write(true)
            .open(site.path("a/db.img"))
            .unwrap();
        for (kib, code) in [(4092, Some(Code::WrongStore)), (4096, None), (4100, None)] {
            store.set_len(kib << 10).unwrap();
            assert_eq!(found(), Some(code), "{kib}");
        }
        // The twin has the same names and sizes.
        std::fs::rename(twin.node().journal_path(), site.node().journal_path()).unwrap();
        assert_eq!(found(), Some(Some(Code::WrongJournal)));
    }
}
