//! Items that only the crates of this workspace need. Nothing here is an interface: any version may
//! change or remove it. The same holds for the hidden fields, methods and functions that have to
//! stay beside a released item.

pub mod admin {
    pub use crate::admin::advice::Advice;
    pub use crate::admin::catalogue::page::set_messages_page;
    pub use crate::admin::diagnosis::Diagnosis;
    pub use crate::admin::file_system::FileSystem;
    pub use crate::admin::last_host::LastHost;
    pub use crate::admin::primary::primary_among;
    pub use crate::admin::problem::Problem;
    pub use crate::admin::protocol::{Request, Response};
    pub use crate::admin::quorums::{plain_quorum_of, quorum_of};
    pub use crate::admin::silence::{Silence, SilenceKind};
    pub use crate::admin::verdict::{Cause, Judgement, Reply, Unused};

    pub mod activity {
        pub use crate::admin::activity::*;
    }

    pub mod adjusted {
        pub use crate::admin::adjusted::*;
    }

    pub mod facts {
        pub use crate::admin::facts::Facts;
        pub use crate::admin::verdict::rules::servers::compare_traits;
        pub use crate::admin::verdict::rules::{Difference, Host, compare};
        pub use crate::node::observers::observe;

        pub mod containers {
            pub use crate::admin::facts::containers::*;
        }

        pub mod needs {
            pub use crate::admin::facts::needs::*;
            pub use crate::node::needs::lacking;
        }

        pub mod pacemaker {
            pub use crate::admin::facts::pacemaker::*;
        }
    }

    pub mod feed {
        pub use crate::admin::feed::*;
    }

    pub mod files {
        pub use crate::admin::files::*;
        pub use crate::node::software::usual_paths;
    }

    pub mod fitness {
        pub use crate::admin::verdict::fitness::*;
    }

    pub mod impairment {
        pub use crate::admin::impairment::*;
    }

    pub mod hardware {
        pub use crate::admin::hardware::*;
    }

    pub mod hello {
        pub use crate::admin::hello::*;
    }

    pub mod hold {
        pub use crate::admin::hold::*;
    }

    pub mod lookup {
        pub use crate::admin::lookup::*;
    }

    pub mod offer {
        pub use crate::admin::offer::*;
        pub use crate::tls::served::{Certificate, Closing};
    }

    pub mod paths {
        pub use crate::admin::paths::{PathState, PathStatus};
    }

    pub mod placement {
        pub use crate::admin::finding::{NetworkNames, ServiceState, ServiceStatus};
        pub use crate::admin::placement::*;
    }

    pub mod points {
        pub use crate::admin::points::*;
    }

    pub mod undo {
        pub use crate::admin::undo::*;
    }

    pub mod votes {
        pub use crate::admin::votes::*;
    }
}

pub mod backup {
    pub use crate::admin::backup::*;
    pub use crate::config::backup::{Backup, Method, Retention};
    pub use crate::node::backups::{ResultFile, lock_path};
}

pub mod channel {
    pub use crate::channel::*;
}

pub mod config {
    pub use crate::config::compare::changed_sections;
    pub use crate::config::history::{Digest, History};
    pub use crate::config::limits::UNDO_BYTES_MIN;
    pub use crate::config::programs::in_config as programs;
    pub use crate::config::provider::Provider;
    pub use crate::config::service::*;
    pub use crate::config::undo::UndoFile;
}

pub mod control_thread {
    pub use crate::control::daemon::serve;
}

pub mod data_thread {
    pub use crate::reactor::launch::{
        MemorySource, Params, open_replica, recover_data_node, start, start_replica,
    };
}

pub mod holder {
    pub use crate::node::attached::holder::*;
}

pub mod host {
    pub use crate::host::memo::Memo;
    pub use crate::host::name;

    pub mod account {
        pub use crate::host::account::*;
    }

    pub mod bpf {
        pub use crate::reactor::bpf::*;
    }

    pub mod child {
        pub use crate::host::child::*;
    }

    pub mod clock {
        pub use crate::host::clock::*;
    }

    pub mod durable {
        pub use crate::host::durable::*;
    }

    pub mod lock_file {
        pub use crate::host::lock_file::*;
    }

    pub mod ticks {
        pub use crate::host::ticks::{SHORTEST_PERIOD, next, until_next};
    }

    pub mod units {
        pub use crate::host::service_units::ServiceUnits;
        pub use crate::host::unit_properties::*;
        pub use crate::host::units::*;
    }

    pub mod runner {
        pub use crate::host::runner::*;
    }

    pub mod settings {
        pub use crate::host::settings::*;
    }

    pub mod mount_table {
        pub use crate::host::mount_table::*;
    }

    pub mod net {
        pub use crate::host::net::*;
    }

    pub mod packages {
        pub use crate::host::packages::*;
    }

    pub mod path_watch {
        pub use crate::host::path_watch::*;
    }

    pub mod priority {
        pub use crate::reactor::priority::*;
    }

    pub mod thin {
        pub use crate::reactor::thin::*;
    }
}

pub mod migration {
    pub use crate::node::migration::*;
}

pub mod mounts {
    pub use crate::node::attached::space::mount_points;
}

pub mod points {
    pub use crate::node::points::*;
}

pub mod protection {
    pub use crate::admin::inventory::*;
    pub use crate::node::protection::*;
}

pub mod rewind {
    pub use crate::node::rewind::*;
}

pub mod sandbox {
    pub use crate::node::sandbox::inside::likely_cause;
}

pub mod service_run {
    pub use crate::node::service_run::*;
}

pub mod software {
    pub use crate::node::software::helper::{run_if_asked, use_helper};
}

pub mod version {
    pub use crate::node::version::*;
}
