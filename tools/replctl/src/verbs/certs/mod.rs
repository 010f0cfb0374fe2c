//! `replctl certs`: manages the secret that encrypts connections, and issues certificate files.

mod all;
mod files;
mod metrics;
mod show;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::Subcommand;
use repl_base::Failure;
use repl_base::nodes::{enrolment, secret};
use repl_cluster::config::{Config, Node};

/// The arguments of `replctl certs`.
#[derive(Debug, clap::Args)]
pub(crate) struct CertsArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

impl CertsArgs {
    pub(crate) fn only_prints_secret(&self) -> bool {
        matches!(self.verb, Some(Verb::New { print: true }))
    }

    pub(crate) fn is_roll(&self) -> bool {
        matches!(self.verb, Some(Verb::Roll { .. }))
    }

    /// Whether the operator accepts the loss of the hosts that lack this host's new secret.
    pub(crate) fn is_forced(&self) -> bool {
        matches!(
            self.verb,
            Some(Verb::Roll { force: true, .. } | Verb::Join { force: true, .. })
        )
    }
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Create the cluster's secret on the first host
    ///
    /// Prints the command to run on the other hosts. If the secret exists, it only prints that
    /// command again.
    New {
        /// Only print a new secret, for config management; needs no config, and writes nothing
        #[arg(long)]
        print: bool,
    },
    /// Install the cluster's secret on this host
    ///
    /// A running repld loads it at once.
    Join {
        /// The secret that replctl certs new printed. Other accounts can see an argument [default:
        /// ask for it, or read it from stdin]
        secret: Option<String>,
        /// Overwrite a different secret; this host can then no longer reach hosts that have only
        /// the old one
        #[arg(long)]
        force: bool,
    },
    /// Replace the secret while the service keeps running
    ///
    /// Run it with --all, then with --finish --all; or run each step on every host. In
    /// between, each host trusts
    /// both secrets, so the order does not matter. Give NBD clients new certificates before
    /// --finish: it closes all connections that used the old secret, and writes pause while the
    /// nodes reconnect.
    Roll {
        /// With -, ask for the new secret that the first host printed, or read it from stdin [default:
        /// create one]
        secret: Option<String>,
        /// Take this step on all hosts, over your ssh
        #[arg(long)]
        all: bool,
        /// Remove the old secret
        #[arg(long, conflicts_with = "secret")]
        finish: bool,
        /// Lock out hosts that are off or lack the new secret; I/O stops if the rest is no majority
        #[arg(long, requires = "finish")]
        force: bool,
    },
    /// Create a certificate and key for an NBD client
    ///
    /// Prints the options that each client program needs.
    Client {
        /// Name of the client
        name: String,
        /// Directory for the files [default: ./NAME]
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
        /// Days until the certificates expire
        #[arg(long, value_name = "N", default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Create the credential for a central Prometheus
    ///
    /// Writes a token that opens only the metrics, and the certificate of the cluster's authority.
    /// Prints the lines for the config file and for prometheus.yml. A second run keeps the token,
    /// and renews the certificate.
    Metrics {
        /// Name of this cluster in Prometheus, such as the customer's
        name: String,
        /// Directory for the files [default: ./NAME]
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Print the enrolment for a witness
    ///
    /// Pass it to repl-witness add on the witness's host, or to replctl certs join if repld runs there.
    /// It has a key and a certificate for the witness, but not the secret.
    Witness {
        /// The witness [default: the one that runs repl-witness, or else the first]
        name: Option<String>,
    },
    /// Create certificate files for all nodes
    ///
    /// An alternative to the secret. Prints the lines to add to the config file. Run it again to
    /// renew the certificates with the same authority.
    Nodes {
        /// Directory for the files, the same on every host [default: tls, beside the config file]
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
        /// Days until the certificates expire
        #[arg(long, value_name = "N", default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        /// Another DNS name or address under which clients reach the nodes; may be repeated
        #[arg(long = "name", value_name = "NAME")]
        names: Vec<String>,
    },
}

/// Runs `replctl certs`.
///
/// `adjust` makes this node's `repld` reload its files. `answers` returns whether another node's
/// `repld` accepts a connection that is made with the given config.
pub(crate) fn certs(
    config: &Config,
    node: &Node,
    args: CertsArgs,
    adjust: &dyn Fn() -> Result<(), Failure>,
    answers: &(dyn Fn(&Config, &Node) -> bool + Sync),
) -> Result<(), Failure> {
    match args.verb {
        None => show::show(config, node),
        Some(Verb::New { .. }) => secret::new(config, node, adjust),
        Some(Verb::Join { secret, force }) => {
            secret::join(config, node, secret.as_deref(), force, adjust)
        }
        Some(Verb::Roll {
            finish: true,
            force,
            all,
            ..
        }) => {
            secret::finish(config, node, force, adjust, answers)?;
            if all {
                all::finish(config, node, force)
            } else {
                Ok(())
            }
        }
        Some(Verb::Roll {
            secret, all: true, ..
        }) => all::roll(
            config,
            node,
            &secret::add(config, node, secret.as_deref(), adjust)?,
        ),
        Some(Verb::Roll { secret, .. }) => secret::roll(config, node, secret.as_deref(), adjust),
        Some(Verb::Client { name, dir, days }) => files::client(config, node, &name, dir, days),
        Some(Verb::Metrics { name, dir }) => metrics::credential(config, node, &name, dir),
        Some(Verb::Witness { name }) => enrolment::enrol(config, node, name.as_deref()),
        Some(Verb::Nodes { dir, days, names }) => files::nodes(config, dir, days, &names),
    }
}
