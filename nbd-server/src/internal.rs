//! Items that only the crates of this workspace need. Nothing here is an interface: any version may
//! change or remove it.

pub mod channel {
    pub use crate::channel::*;
}

pub mod control_thread {
    pub use crate::control::daemon::serve;
}

pub mod data_thread {
    pub use crate::reactor::launch::{Params, start};
}

pub mod protocol {
    pub use crate::admin::protocol::*;
}
