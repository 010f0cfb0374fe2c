//! Asks for a secret or a password on a terminal, without showing the answer.

use std::io::{self, IsTerminal};

use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};

/// Hides the input until it is dropped.
pub struct Hidden(Termios);

impl Hidden {
    /// Prints the prompt. Does nothing unless stdin is a terminal.
    pub fn ask(prompt: &str) -> io::Result<Option<Self>> {
        if !io::stdin().is_terminal() {
            return Ok(None);
        }
        let shown = tcgetattr(io::stdin())?;
        let mut hidden = shown.clone();
        hidden.local_flags.remove(LocalFlags::ECHO);
        // An answer that was pasted together with its command is already waiting, and must stay.
        tcsetattr(io::stdin(), SetArg::TCSANOW, &hidden)?;
        crate::text::to_stderr(prompt);
        Ok(Some(Self(shown)))
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        crate::text::to_stderr("\n");
        // Further lines of a pasted secret must not reach the shell.
        let _ = tcsetattr(io::stdin(), SetArg::TCSAFLUSH, &self.0);
    }
}
