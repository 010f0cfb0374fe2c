//! The programs that this test stands in for. A machine has links to the test under their names.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

/// Passes the command line to the machine's [`Init`](crate::init::Init). The answer is the exit
/// code in one byte, and then a message.
pub(crate) fn systemctl(words: &[&str]) -> ExitCode {
    let mut init = UnixStream::connect("/run/init.sock").expect("the machine has an init");
    writeln!(init, "{}", words.join(" ")).expect("init reads");
    let mut answer = Vec::new();
    init.read_to_end(&mut answer).expect("init answers");
    print!("{}", String::from_utf8_lossy(&answer[1..]));
    ExitCode::from(answer[0])
}

/// The service: an NBD client that reconnects. It relays the requests of the
/// [`Ledger`](crate::ledger::Ledger), so writes reach a host only while its service runs.
pub(crate) fn service() -> ! {
    let relay = |mut from: &UnixStream, mut to: &UnixStream| {
        // An error and the end of the stream both end the connection.
        let _ = std::io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    };
    loop {
        if let Ok(disk) = UnixStream::connect("/run/replicator/pbx/nbd.sock")
            && let Ok(ledger) = UnixStream::connect("/run/ledger.sock")
        {
            std::thread::scope(|scope| {
                scope.spawn(|| relay(&disk, &ledger));
                relay(&ledger, &disk);
            });
        }
        std::thread::sleep(Duration::from_millis(400));
    }
}
