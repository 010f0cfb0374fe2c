//! Ages a running cluster, for the scripts in `integration/real`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use integration::MIB;
use integration::past::{Replctl, Scratch, age};

/// Trims and overwrites a volume until each node's journal has wrapped, and its undo file is full.
/// Run it on the Primary.
#[derive(Debug, Parser)]
struct Options {
    /// The mount point of a volume, whose files stay
    volume: PathBuf,
    /// The command replctl, with the options that it needs
    #[arg(default_value = "replctl", trailing_var_arg = true)]
    replctl: Vec<OsString>,
}

fn run(Options { volume, replctl }: Options) -> Result<u64, Box<dyn std::error::Error>> {
    let scratch = Scratch::free_space(&volume)?;
    Ok(age(&Replctl(replctl), scratch)?)
}

fn main() -> ExitCode {
    match run(Options::parse()) {
        Ok(bytes) => {
            println!("aged with {} MiB of writes", bytes / MIB);
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("age: {error}");
            ExitCode::FAILURE
        }
    }
}
