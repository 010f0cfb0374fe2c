use std::net::TcpListener;
use std::thread::JoinHandle;

use super::*;

/// A conversation with FreeSWITCH 1.11.1. Each request follows `>>> `, and the rest is the server's.
/// It has a call on hold, and a recovered leg whose other phone has hung up.
const RECORDED: &str = include_str!("recorded.txt");

/// Plays the server, with one connection for each conversation. Returns its settings.
fn serve(conversations: Vec<String>) -> (impl Fn() -> Loaded, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = format!(
        "<configuration name='event_socket.conf'><param name='listen-ip' value='::'/><param \
         name='listen-port' value='{}'/><param name='password' value='a&amp;b'/></configuration>",
        listener.local_addr().unwrap().port()
    );
    let server = std::thread::spawn(move || {
        for conversation in conversations {
            let (mut stream, mut turns) =
                (listener.accept().unwrap().0, conversation.split(">>> "));
            stream.write_all(turns.next().unwrap().as_bytes()).unwrap();
            for (request, answer) in turns.filter_map(|turn| turn.split_once('\n')) {
                let mut received = vec![0; request.len() + 2];
                stream.read_exact(&mut received).unwrap();
                assert_eq!(String::from_utf8_lossy(&received), format!("{request}\n\n"));
                stream.write_all(answer.as_bytes()).unwrap();
            }
        }
    });
    (move || Loaded(settings.clone()), server)
}

#[test]
fn one_connection_lists_the_legs_and_ends_an_abandoned_one() {
    let ((settings, server), mut console) = (serve(vec![RECORDED.into()]), Console::default());
    let count = console.ask_with("show calls count", settings).unwrap();
    assert_eq!(count.trim(), "2 total.");
    let mut legs = console.legs().unwrap();
    assert_eq!(
        legs.values()
            .filter(|leg| leg.is_established && !leg.is_waiting)
            .count(),
        2
    );
    legs.retain(|_, leg| leg.is_waiting);
    for id in legs.keys() {
        console.end_if_abandoned(id).unwrap();
    }
    console.ask("hupall").unwrap();
    assert_eq!(console.legs(), Ok(Legs::new()));
    server.join().unwrap();
}

#[test]
fn a_waiting_leg_stays_if_it_was_not_recovered_or_its_partner_exists() {
    let login = RECORDED.split_once(">>> api").unwrap().0;
    let turns = [
        ("status", "UP"),
        ("uuid_getvar new recovered", "_undef_"),
        ("uuid_getvar paired recovered", "true"),
        ("uuid_getvar paired signal_bond", "other"),
        ("uuid_exists other", "true"),
    ]
    .map(|(command, answer)| {
        let header = format!(
            "Content-Type: api/response\nContent-Length: {}",
            answer.len()
        );
        format!(">>> api {command}\n{header}\n\n{answer}")
    });
    let (settings, server) = serve(vec![login.to_owned() + &turns.concat() + &turns[0]]);
    let mut console = Console::default();
    console.ask_with("status", &settings).unwrap();
    console.end_if_abandoned("new").unwrap();
    console.end_if_abandoned("paired").unwrap();
    console.ask_with("status", &settings).unwrap();
    server.join().unwrap();
}

#[test]
fn a_refusal_or_half_an_answer_is_an_error_and_the_next_question_connects_again() {
    let until = |end| RECORDED.split_once(end).unwrap().0.to_owned();
    let refused = until(">>> api").replace("+OK accepted", "-ERR invalid");
    let (settings, server) = serve(vec![
        refused,
        until("total"),
        until(">>> api show channels"),
    ]);
    let mut console = Console::default();
    for works in [false, false, true] {
        assert_eq!(
            console.ask_with("show calls count", &settings).is_ok(),
            works
        );
    }
    server.join().unwrap();
    assert_eq!(legs("-ERR SQL disabled"), None);
}
