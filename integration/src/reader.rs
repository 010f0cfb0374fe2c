//! A client that reads continuously, to check that a deposed Primary answers no read (P5).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use repl_cluster::nbd_client::{Client, ClientError, ClientRequest};

/// Reads one block repeatedly, until the connection ends or `over` is set.
///
/// Returns the time at which the last answered read was sent. The time of the reply does not
/// matter: a late reply is correct if its data was current when the read was sent.
///
/// # Panics
/// If a reply is an error.
pub fn read_until(mut client: Client, over: &AtomicBool) -> Instant {
    client.set_idle_timeout(Some(Duration::from_millis(50)));
    let mut last = Instant::now();
    let mut asked = last;
    let mut in_flight = false;
    while !over.load(Ordering::Relaxed) {
        if !in_flight {
            asked = Instant::now();
            if client
                .submit(&ClientRequest::Read {
                    offset: 0,
                    len: 4096,
                })
                .is_err()
            {
                return last;
            }
            in_flight = true;
        }
        match client.wait() {
            Ok(answer) => {
                answer
                    .result
                    .expect("a read is answered with data or not at all");
                last = asked;
                in_flight = false;
            }
            Err(ClientError::TimedOut) => {}
            Err(_) => return last,
        }
    }
    last
}
