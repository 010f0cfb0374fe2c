//! Wakes the worker when a link, an address, a route or the set of control groups changes.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::{Thread, sleep};
use std::time::Duration;

use netlink_packet_core::NetlinkPayload::{self, InnerMessage};
use netlink_packet_route::RouteNetlinkMessage::{self, NewAddress};
use netlink_packet_route::address::AddressAttribute;
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc;
use repl_base::system::netlink;
use repl_cluster::host::path_watch::PathWatch;
use repl_service::{containers, groups};

/// The least time between two reports, so that a burst of changes costs few passes.
const REST: Duration = Duration::from_millis(50);
/// How long the listener may outlive the worker.
const LINGER: Duration = Duration::from_secs(60);
/// The most datagrams that are read for one report.
const BATCH: usize = 256;

pub(super) struct Changes {
    socket: Socket,
    paths: PathWatch,
    has_changed: AtomicBool,
}

impl Changes {
    /// Subscribes to links and addresses.
    pub(super) fn open() -> io::Result<Arc<Self>> {
        let mut socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        socket.set_non_blocking(true)?;
        for group in [
            libc::RTNLGRP_LINK,
            libc::RTNLGRP_IPV4_IFADDR,
            libc::RTNLGRP_IPV6_IFADDR,
        ] {
            socket.add_membership(group)?;
        }
        Ok(Arc::new(Self {
            socket,
            paths: PathWatch::default(),
            has_changed: false.into(),
        }))
    }

    /// Subscribes to routes and rules. After a failure, their changes are only noticed later.
    pub(super) fn add_routes(&self) {
        for group in [
            libc::RTNLGRP_IPV4_ROUTE,
            libc::RTNLGRP_IPV6_ROUTE,
            libc::RTNLGRP_IPV4_RULE,
            libc::RTNLGRP_IPV6_RULE,
        ] {
            let _ = self.socket.add_membership(group);
        }
    }

    /// Subscribes to the places where these units can get a new control group.
    pub(super) fn add_groups(&self, units: &[String]) {
        let _ = groups::walk(|slice| self.paths.add_listing(slice));
        if containers::are_among(units) {
            containers::unit::watch_groups(&self.paths);
        }
    }

    /// Returns whether anything has changed since the last call.
    pub(super) fn take(&self) -> bool {
        self.has_changed.swap(false, Ordering::Relaxed)
    }

    /// Unparks `worker` at each change, until `changes` is dropped.
    pub(super) fn listen(changes: &Weak<Self>, worker: &Thread) {
        let mut known = Known::default();
        while let Some(changes) = changes.upgrade() {
            let mut has_changed = changes.paths.wait(LINGER, Some(changes.socket.as_fd()));
            for _ in 0..BATCH {
                match netlink::receive(&changes.socket) {
                    Ok(messages) => messages
                        .iter()
                        .for_each(|message| has_changed |= known.is_news(message)),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    // The queue has overflowed, or the kernel is newer than the parser.
                    Err(_) => (known, has_changed) = (Known::default(), true),
                }
            }
            if has_changed {
                changes.has_changed.store(true, Ordering::Relaxed);
                worker.unpark();
                sleep(REST);
            }
        }
    }
}

/// The addresses that the kernel has reported since the last other change, each with its prefix
/// length and interface. The kernel reports each renewal like a new address.
#[derive(Default)]
struct Known(BTreeSet<(Option<IpAddr>, u8, u32)>);

impl Known {
    fn is_news(&mut self, message: &NetlinkPayload<RouteNetlinkMessage>) -> bool {
        let InnerMessage(NewAddress(address)) = message else {
            self.0.clear();
            return true;
        };
        let ip = address
            .attributes
            .iter()
            .find_map(|attribute| match attribute {
                AddressAttribute::Address(ip) => Some(*ip),
                _ => None,
            });
        self.0
            .insert((ip, address.header.prefix_len, address.header.index))
    }
}

#[cfg(test)]
mod tests {
    use netlink_packet_route::RouteNetlinkMessage::DelAddress;
    use netlink_packet_route::address::AddressMessage;

    use super::*;

    #[test]
    fn a_renewal_is_no_change_but_an_address_that_returns_is_one() {
        let mut known = Known::default();
        let news = [NewAddress, NewAddress, DelAddress, NewAddress]
            .map(|kind| known.is_news(&InnerMessage(kind(AddressMessage::default()))));
        assert_eq!(news, [true, false, true, true]);
    }
}
