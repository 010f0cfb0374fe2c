//! Programs named in the config: the error when one cannot run, and the manual's mail example.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::mpsc;

use integration::{BOUND, Scene, small};
use tools::cluster::exit;

/// Starts one node of three. Without its peers the node is unhealthy, so it calls `script` as its
/// notify command.
fn notifying(script: &str) -> Scene {
    let mut scene = Scene::configured(small());
    let program = scene.cluster.dir().join("notify");
    fs::write(&program, script).expect("written");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("executable");
    let config = fs::read_to_string(scene.cluster.config()).expect("readable");
    let notify = format!("[notify]\ncommand = {program:?}\nafter_ms = 0\n");
    fs::write(scene.cluster.config(), config + &notify).expect("written");
    scene.cluster.create(0).expect("created");
    scene.cluster.start(0).expect("it starts");
    scene
}

#[test]
fn check_and_the_log_name_windows_line_ends() {
    for script in ["#!/bin/sh\r\ntrue\r\n", "#!/usr/bin/env sh\r\ntrue\r\n"] {
        let mut scene = notifying(script);
        scene.await_logged(0, "has Windows line ends");
        let check = scene.cluster.ctl(0, &["check"], BOUND).expect("it runs");
        let names_it = |line: &str| line.starts_with("FAIL  notify") && line.contains("CRLF");
        assert_eq!(check.code, exit::FAILED);
        assert!(check.stdout.lines().any(names_it), "{}", check.stdout);
    }
}

/// Accepts one message by SMTP and returns its text.
fn receive_mail(listener: &TcpListener) -> std::io::Result<String> {
    let (mut stream, _) = listener.accept()?;
    stream.write_all(b"220 test\r\n")?;
    let mut message = None;
    for line in BufReader::new(stream.try_clone()?).lines() {
        match (&mut message, line?.as_str()) {
            (None, "DATA") => {
                message = Some(String::new());
                stream.write_all(b"354 go on\r\n")?;
            }
            (None, _) => stream.write_all(b"250 ok\r\n")?,
            (Some(_), ".") => break,
            (Some(text), line) => *text += &format!("{line}\n"),
        }
    }
    Ok(message.unwrap_or_default())
}

#[test]
fn the_mail_example_of_the_manual_delivers_by_smtp() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/notify.md");
    let page = fs::read_to_string(page).expect("readable");
    let mut blocks = page.split("```").filter_map(|b| b.strip_prefix("sh\n"));
    let example = blocks.find(|block| block.contains("smtp://localhost"));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let server = format!("smtp://{}", listener.local_addr().expect("its address"));
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(receive_mail(&listener)));
    let _scene = notifying(
        &example
            .expect("the example")
            .replace("smtp://localhost", &server),
    );
    let mail = receiver.recv_timeout(BOUND).expect("a mail").expect("SMTP");
    assert!(mail.contains("\nSubject: pbx: pbx-a is "), "{mail}");
    assert!(mail.contains("\n\npbx on pbx-a is "), "{mail}");
}
