//! The leases that lock volumes for a rewind (U10). `replctl rewind` does the rewind itself.

use data_path::channel::Snapshot;
use repl_cluster::admin::lease::Lease;
use repl_cluster::admin::{AdminError, ExitCode};
use replicator::meta::config::Name;

use super::Clients;

/// Returns the locked volumes, with the numbers of their leases.
fn locks(snapshot: &Snapshot) -> impl Iterator<Item = (Name, u32)> {
    snapshot.volumes.iter().filter_map(|(id, volume)| {
        let lease = snapshot.write_leases[usize::from(id.0)]?;
        lease
            .is_rewinding
            .then_some((volume.name, lease.claim.number.0))
    })
}

impl Clients {
    /// Takes a rewind's lease, if the volume's present lock is `replaces`.
    pub(crate) async fn begin_rewind(
        &self,
        name: &str,
        replaces: Option<u32>,
        timeout_ms: u64,
    ) -> Result<Lease, AdminError> {
        self.serving().map_err(|why| self.not_serving(why))?;
        let snapshot = self.cx.snapshot();
        let Some((volume, _)) = snapshot.volumes.find(name) else {
            return Err(AdminError::new(
                ExitCode::Usage,
                format!("there is no volume {name:?}"),
            ));
        };
        let lock = locks(&snapshot).find(|(locked, _)| locked.as_str() == name);
        if lock.map(|(_, number)| number) != replaces {
            let text = format!("another rewind of {name} has run meanwhile");
            return Err(AdminError::new(ExitCode::InUse, text));
        }
        self.grant(
            (volume, name),
            data_path::channel::Taking::ForRewind,
            timeout_ms,
        )
        .await
    }

    /// Returns the names of the volumes that refuse clients without a claim.
    pub(super) fn rewinding_volumes(&self) -> Vec<String> {
        let snapshot = self.cx.snapshot();
        locks(&snapshot).map(|(name, _)| name.to_string()).collect()
    }
}
