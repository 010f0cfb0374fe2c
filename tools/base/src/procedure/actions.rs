//! The list of actions of a command that can be interrupted and repeated.

use crate::Failure;
use crate::ui::output::print;

/// The state that actions work on. It may borrow the config, which the list itself does not.
pub trait Subject {
    type Of<'a>;
}

type Run<S> = Box<dyn for<'a> Fn(&mut <S as Subject>::Of<'a>) -> Result<(), Failure>>;

/// The actions of a command. Each looks at the host first, so that repeating it is harmless.
pub struct Actions<S: Subject>(Vec<(String, Run<S>)>);

impl<S: Subject> Default for Actions<S> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<S: Subject> Actions<S> {
    pub fn add(
        &mut self,
        text: impl Into<String>,
        run: impl for<'a> Fn(&mut S::Of<'a>) -> Result<(), Failure> + 'static,
    ) {
        self.0.push((text.into(), Box::new(run)));
    }

    pub fn texts(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(text, _)| text.as_str())
    }

    /// Returns the actions as a numbered list.
    pub fn list(&self) -> String {
        let lines = (1..).zip(self.texts());
        lines
            .map(|(number, action)| format!("  {number}. {action}\n"))
            .collect()
    }

    /// Prints the actions, and runs none.
    pub fn show(&self) -> Result<(), Failure> {
        let heading = "All checks pass. Nothing was changed. The steps would be:";
        print(&format!("{heading}\n{}", self.list())).map(drop)
    }

    /// Runs the actions in their order, up to the first failure.
    pub fn run(&self, subject: &mut S::Of<'_>) -> Result<(), Failure> {
        for (number, (text, run)) in (1..).zip(&self.0) {
            // A lost terminal must not leave the service stopped.
            let _ = print(&format!("[{number}/{}] {text}\n", self.0.len()));
            run(subject)?;
        }
        Ok(())
    }
}
