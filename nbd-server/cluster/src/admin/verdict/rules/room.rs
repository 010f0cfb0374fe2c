//! The rule for stores that can outgrow their disk.

use super::{Found, Host};
use crate::admin::Code;
use crate::admin::Problem;
use crate::admin::facts::topics::ROOM;
use crate::admin::room::Outgrown;
use crate::admin::verdict::harm::Harm;
use crate::config::Config;
use crate::host::shell::quoted;

pub(super) fn of_host(_: &Config, host: Host<'_>) -> Found {
    let name = &host.node.name;
    let notice = |outgrown| {
        let (code, storage) = match outgrown {
            Outgrown::FileSystem(file) => {
                let file = quoted(&file.to_string_lossy());
                (Code::LittleSpace, format!("the file system of {file}"))
            }
            Outgrown::Pool(pool) => (Code::ThinPool, format!("the thin pool {}", quoted(&pool))),
        };
        let text = format!(
            "the stores of {name} can outgrow {storage}, and the node stops when that is full"
        );
        let remedy = format!("enlarge it in time; replctl check on {name} shows the sizes");
        Problem::difference(name, code, Harm::Unknown, text).fix(remedy)
    };
    Ok(host.get(&ROOM)?.into_iter().map(notice).collect())
}
