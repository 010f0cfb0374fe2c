//! The accounts under which the service runs.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::io;
use std::path::Path;

use nix::unistd::{User, getgrouplist};
use repl_base::system::shortage::or_absent;
use repl_cluster::manager::admin::inventory::Kind;
use repl_cluster::manager::node::protection::name_of;
use serde::{Deserialize, Serialize};

use crate::files::state::Place;

const FIRST_PERSON_ID: u32 = 1000;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Account {
    pub id: u32,
    /// Only then must the id be equal on all hosts.
    pub owns_directory: bool,
    pub(super) groups: BTreeSet<String>,
    /// A person's crontab is not the service's, even if the service runs under that account.
    pub(crate) is_system: bool,
}

impl Account {
    /// Some sources of accounts give an error for an unknown name, so only a shortage counts as one.
    pub(super) fn find(name: &str) -> io::Result<Option<Self>> {
        let Some(user) = or_absent(User::from_name(name))?.flatten() else {
            return Ok(None);
        };
        let groups = getgrouplist(&CString::new(name)?, user.gid)?;
        Ok(Some(Self {
            id: user.uid.as_raw(),
            owns_directory: false,
            is_system: user.uid.as_raw() < FIRST_PERSON_ID
                || servers::all().any(|profile| profile.job_account() == Some(name)),
            groups: groups
                .iter()
                .filter_map(|id| name_of(Kind::Group, id.as_raw()))
                .collect(),
        }))
    }

    /// Whether the account with this `name` can read a path that has no links.
    pub(super) fn can_read(&self, name: &str, path: &Path) -> bool {
        self.has_right(name, path, 0o4)
    }

    pub(super) fn can_write(&self, name: &str, path: &Path) -> bool {
        self.has_right(name, path, 0o2)
    }

    fn has_right(&self, name: &str, path: &Path, mode_bit: u32) -> bool {
        let allows = |(depth, path)| {
            let Ok(Some(place)) = Place::open(path) else {
                return false;
            };
            let bit = if depth == 0 { mode_bit } else { 0o1 };
            std::os::unix::fs::MetadataExt::mode(&place.facts) & bit != 0 || {
                let access = place.access();
                let is_in_acl = access
                    .acl
                    .iter()
                    .any(|(_, _, other)| other == name || self.groups.contains(other));
                access.user == name
                    || access.mode >> 3 & bit != 0
                        && (is_in_acl || self.groups.contains(&access.group))
            }
        };
        path.ancestors().enumerate().all(allows)
    }
}
