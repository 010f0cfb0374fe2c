//! The embedded hash follows the checkout.

use std::process::Command;

#[test]
fn the_hash_is_that_of_the_checkout() {
    let mut git = Command::new("git");
    let output = git
        .args(["--git-dir=../../../.git", "rev-parse", "--short=8", "HEAD"])
        .output();
    let output = output.ok().filter(|output| output.status.success());
    let head = output.map(|output| String::from_utf8(output.stdout).expect("text"));
    let expected = option_env!("REPLICATOR_COMMIT").or(head.as_deref().map(str::trim));
    assert_eq!(commit::hash!(), expected);
}
