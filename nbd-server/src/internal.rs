//! Items that only the crates of this workspace need. Nothing here is an interface: any version may
//! change or remove it. The same holds for the hidden fields, methods and functions that have to stay
//! beside a released item.

pub mod admin {
    pub use crate::admin::advice::Advice;
    pub use crate::admin::diagnosis::Diagnosis;
    pub use crate::admin::protocol::{Request, Response};
    pub use crate::admin::silence::{Silence, SilenceKind};
    pub use crate::admin::verdict::{Cause, Judgement, Reply};

    pub mod hello {
        pub use crate::admin::hello::*;
    }

    pub mod hold {
        pub use crate::admin::hold::*;
    }

    pub mod votes {
        pub use crate::admin::votes::*;
    }
}

pub mod channel {
    pub use crate::channel::*;
}

pub mod control_thread {
    pub use crate::control::daemon::serve;
}

pub mod data_thread {
    pub use crate::reactor::launch::{Params, start};
}

pub mod holder {
    pub use crate::attached::holder::*;
}

pub mod migration {
    pub use crate::migration::*;
}

pub mod net {
    pub use crate::net::*;
}

pub mod sandbox {
    pub use crate::sandbox::inside::likely_cause;
}
