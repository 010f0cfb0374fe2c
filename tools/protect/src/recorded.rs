//! The output of the hidden option `--facts`, with which tests record a planner's input.

use repl_base::Failure;
use repl_base::ui::output;

pub(crate) fn print(facts: &impl serde::Serialize) -> Result<(), Failure> {
    let json =
        serde_json::to_string_pretty(facts).map_err(|error| Failure::Output(error.into()))?;
    output::print(&format!("{json}\n")).map(drop)
}
