//! Sends a command to this node's `repld`, and prints the notice of its answer.

pub mod delay;

use repl_cluster::admin::Status;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::Node;

use crate::Failure;
use crate::system::signals;

/// Sends a command, and prints the response's notice, if any, on stderr.
pub fn send(node: &Node, request: &Request) -> Result<(), Failure> {
    print_notice(call(node, request)?)
}

/// Like [`send`] for a slow command. The bar is shown until the response arrives.
pub fn send_with_bar<B>(
    start_bar: impl FnOnce() -> B,
    node: &Node,
    request: &Request,
) -> Result<(), Failure> {
    let warning = "interrupted, but repld goes on with the command: see replctl status";
    let warned = signals::warn_of_interrupt(warning);
    // The bar has a thread, which could take a signal while the handlers are installed.
    let bar = start_bar();
    let answer = call(node, request);
    drop((warned, bar));
    print_notice(answer?)
}

fn call(node: &Node, request: &Request) -> Result<Response, Failure> {
    let _explained = delay::explain(node);
    Ok(Client::connect_to(node)?.request(request)?)
}

fn print_notice(response: Response) -> Result<(), Failure> {
    match response {
        Response::Done { notice, .. } => {
            if let Some(notice) = notice {
                eprintln!("replctl: {notice}");
            }
            Ok(())
        }
        other => Err(Failure::of(other)),
    }
}

/// Returns the report in the response to `status` or `watch`.
pub fn report_in(response: Response) -> Result<Status, Failure> {
    match response {
        Response::Status(report) => Ok(*report),
        other => Err(Failure::of(other)),
    }
}
