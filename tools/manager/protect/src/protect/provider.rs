//! The option `--provider`, and the checks for an address that a provider routes.

use repl_base::Failure;
use repl_cluster::manager::config::provider::Provider;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_failover::provider::run;
use supervisor::{Call, Reply};

use super::args::Options;

pub(super) fn of(options: &Options) -> Result<Option<Provider>, Failure> {
    let parse = |text: &String| {
        text.parse()
            .map_err(|why| usage!("--provider {text:?} {why}"))
    };
    options.provider.as_ref().map(parse).transpose()
}

/// Checks the option for a new section. Returns whether there is a provider.
pub(super) fn check_option(options: &Options) -> Result<bool, Failure> {
    let refuse = |text: &str| Err(Failure::Usage(text.to_owned()));
    match of(options)? {
        Some(provider) if provider.translated_address().is_none() && options.address.is_empty() => {
            refuse(
                "the host must also have the provider's address on an interface: name it with --address \
             IP/PREFIX, or give --address none if the provider translates it",
            )
        }
        provider => Ok(provider.is_some()),
    }
}

/// Tests the access. As for `auto-failover`, only a second failure counts.
fn test(provider: &Provider) -> Reply {
    match run(provider, Call::Test, &|| false) {
        Reply::Failed(_) => run(provider, Call::Test, &|| false),
        reply => reply,
    }
}

/// Refuses unless this host could take the address.
pub(super) fn check_access(service: &ServiceConfig) -> Result<(), Failure> {
    match service.provider.as_ref().map(test) {
        Some(Reply::Failed(why)) => Err(failed!(
            "this host cannot take the provider's address: {why}; correct that, and repeat this \
             command. The provider's program gets no variables from this shell"
        )),
        _ => Ok(()),
    }
}
