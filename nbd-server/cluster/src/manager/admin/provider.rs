//! The text and advice of the findings about an address that a provider routes.

use crate::admin::catalogue::Code;
use crate::admin::catalogue::load::sparing;
use crate::admin::{Problem, Severity, repairs};
use crate::config::Config;
use crate::manager::admin::placement::{Access, Route, Routing};

/// Returns the findings for a report of the `auto-failover` on `node`.
pub fn findings(config: &Config, node: &str, routing: &Routing) -> Vec<Problem> {
    let all = [
        route(config, node, routing.route),
        access(node, &routing.access),
    ];
    all.into_iter().flatten().collect()
}

fn route(config: &Config, node: &str, route: Route) -> Option<Problem> {
    let text = match route {
        Route::Elsewhere => format!(
            "phones do not reach {node}: by the provider's last answer, the address is not routed there"
        ),
        Route::Unconfirmed => format!(
            "phones may not reach {node}: the provider has not confirmed that the address is routed there"
        ),
        Route::Here | Route::Stray | Route::Unused => return None,
    };
    let unit = format!("replicator-failover@{}", config.resource);
    let step = repairs::log_of(
        node,
        "auto-failover keeps trying; if that lasts, read the cause",
        &unit,
    );
    Some(sparing(Code::AddressNotRouted, Severity::Degraded, &text).with([step]))
}

fn access(node: &str, access: &Access) -> Option<Problem> {
    let (severity, text, remedy) = match access {
        Access::Works => return None,
        Access::Untested => (
            Severity::Notice,
            format!("{node} is still testing its access to the provider"),
            "wait a moment",
        ),
        Access::Fails(why) => (
            Severity::Degraded,
            format!("{node} cannot take the provider's address: {why}"),
            "check the host's credentials, and its route to the provider's API",
        ),
    };
    Some(
        Problem::new(Code::NoProviderAccess, severity, text)
            .on(node)
            .fix(remedy),
    )
}
