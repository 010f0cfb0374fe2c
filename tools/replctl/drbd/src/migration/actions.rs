//! The list of actions of a command that can be interrupted and repeated.

use repl_base::Failure;
use repl_base::ui::output::print;

use super::Migration;

type Run = Box<dyn Fn(&mut Migration<'_>) -> Result<(), Failure>>;

/// The actions of a command. Each looks at the host first, so that repeating it is harmless.
#[derive(Default)]
pub(crate) struct Actions(Vec<(String, Run)>);

impl Actions {
    pub(crate) fn add(
        &mut self,
        text: impl Into<String>,
        run: impl Fn(&mut Migration<'_>) -> Result<(), Failure> + 'static,
    ) {
        self.0.push((text.into(), Box::new(run)));
    }

    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(text, _)| text.as_str())
    }

    /// Prints the actions, and runs none.
    pub(crate) fn show(&self) -> Result<(), Failure> {
        let heading = "All checks pass. Nothing was changed. The steps would be:";
        let line = |(number, action)| format!("  {number}. {action}\n");
        let list = String::from_iter((1..).zip(self.texts()).map(line));
        print(&format!("{heading}\n{list}")).map(drop)
    }

    /// Runs the actions in their order, up to the first failure.
    pub(crate) fn run(&self, migration: &mut Migration<'_>) -> Result<(), Failure> {
        for (number, (text, run)) in (1..).zip(&self.0) {
            // A lost terminal must not leave the service stopped.
            let _ = print(&format!("[{number}/{}] {text}\n", self.0.len()));
            run(migration)?;
        }
        Ok(())
    }
}
