//! Items that only the crates of this workspace need. Nothing here is an interface: any version may
//! change or remove it. The same holds for the hidden fields, methods and functions that have to
//! stay beside a released item.

pub use data_path::channel;

pub use crate::node::attached::holder;
pub use crate::node::{migration, points, rewind, service_run, version};

pub mod admin {
    pub use crate::admin::advice::Advice;
    pub use crate::admin::catalogue::page::set_messages_page;
    pub use crate::admin::diagnosis::Diagnosis;
    pub use crate::admin::file_system::FileSystem;
    pub use crate::admin::last_host::LastHost;
    pub use crate::admin::partner::{Partner, REMEDIES as PAIR_REMEDIES};
    pub use crate::admin::primary::primary_among;
    pub use crate::admin::problem::Problem;
    pub use crate::admin::protocol::{Request, Response};
    pub use crate::admin::quorums::{plain_quorum_of, quorum_of};
    pub use crate::admin::silence::{Silence, SilenceKind};
    pub use crate::admin::verdict::{Cause, Judgement, Reply, Unused, fitness};
    pub use crate::admin::{
        activity, adjusted, feed, hardware, hello, hold, impairment, lookup, points, undo, votes,
    };

    pub mod facts {
        pub use crate::admin::facts::{Facts, containers, pacemaker};
        pub use crate::admin::verdict::rules::servers::compare_traits;
        pub use crate::admin::verdict::rules::{Host, compare};
        pub use crate::node::observers::observe;

        pub mod needs {
            pub use crate::admin::facts::needs::*;
            pub use crate::node::needs::lacking;
        }
    }

    pub mod files {
        pub use crate::admin::files::*;
        pub use crate::node::software::usual_paths;
    }

    pub mod offer {
        pub use crate::admin::offer::*;
        pub use crate::tls::served::{Certificate, Closing};
    }

    pub mod paths {
        pub use crate::admin::paths::{PathState, PathStatus};
    }

    pub mod room {
        pub use crate::admin::room::{Data, Need, Outlook, Size};
    }

    pub mod placement {
        pub use crate::admin::finding::{NetworkNames, ServiceState, ServiceStatus};
        pub use crate::admin::placement::*;
    }
}

pub mod backup {
    pub use crate::admin::backup::*;
    pub use crate::config::backup::{Backup, Method, Retention};
    pub use crate::node::backups::{ResultFile, lock_path};
}

pub mod config {
    pub use crate::config::compare::changed_sections;
    pub use crate::config::edits::{Row as EditRow, Rule as EditRule, TABLE as EDITS};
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

pub mod host {
    pub use data_path::host::{clock, durable, mount_table};
    pub use data_path::reactor::{bpf, priority, space_map, thin};

    pub use crate::host::memo::Memo;
    pub use crate::host::{
        account, child, lock_file, name, net, packages, path_watch, runner, settings,
    };

    pub mod ticks {
        pub use crate::host::ticks::{SHORTEST_PERIOD, next, until_next};
    }

    pub mod units {
        pub use crate::host::service_units::ServiceUnits;
        pub use crate::host::unit_properties::*;
        pub use crate::host::units::*;
    }
}

pub mod mounts {
    pub use crate::node::attached::space::mount_points;
    pub use crate::node::attached::stopped::is_stopped;
}

pub mod protection {
    pub use crate::admin::inventory::*;
    pub use crate::node::protection::*;
}

pub mod room {
    pub use crate::node::room::{Place, look};
}

pub mod sandbox {
    pub use crate::node::sandbox::inside::likely_cause;
}

pub mod software {
    pub use crate::node::software::helper::{run_if_asked, use_helper};
}
