//! Finds the program behind a connection from this host.
//!
//! fio forks a process for each job, and each of them makes its own session. So neither the pid nor
//! the session identifies a program. The kernel marks a process that was forked and has not called
//! `exec`, and such a process counts as a part of its parent.
//!
//! All functions read `/proc`, and may block.

use data_path::channel::{ProcessId, Program};
use repl_cluster::host::lossy;

/// `PF_FORKNOEXEC` in the flags of a process.
const FORKED_WITHOUT_EXEC: u64 = 0x40;
/// The maximum number of parent links that are followed.
const STEPS_MAX: usize = 64;

/// The fields of `/proc/PID/stat` that identify a program.
#[derive(Debug, Clone)]
struct Stat {
    id: ProcessId,
    name: String,
    parent: i32,
    is_fork: bool,
    /// The addresses of the code and of the stack. `fork` keeps them, and `exec` draws new ones.
    /// `None` if this process may not see them.
    layout: Option<(u64, u64)>,
}

impl Stat {
    fn parse(pid: i32, text: &str) -> Option<Self> {
        let (name, rest) = text.split_once('(')?.1.rsplit_once(')')?;
        // The numbers are those of proc_pid_stat(5), in which the name is field 2.
        let field = |number: usize| rest.split_whitespace().nth(number - 3)?.parse::<u64>().ok();
        Some(Self {
            id: ProcessId {
                pid,
                start_ticks: field(22)?,
            },
            name: name.to_owned(),
            parent: field(4)?.try_into().ok()?,
            is_fork: field(9)? & FORKED_WITHOUT_EXEC != 0,
            layout: field(26).zip(field(28)).filter(|(_, stack)| *stack != 0),
        })
    }

    /// A daemon is a fork too, but its parent is the unrelated process that has adopted it.
    fn is_fork_of(&self, parent: &Self) -> bool {
        let is_same_image = match (self.layout, parent.layout) {
            (Some(own), Some(parents)) => own == parents,
            _ => self.name == parent.name,
        };
        self.is_fork && is_same_image
    }
}

/// Returns the program to which a process belongs, or `None` if the process cannot be examined.
pub(super) fn of(pid: i32) -> Option<Program> {
    find(pid, |pid| {
        Stat::parse(pid, &lossy::read(format!("/proc/{pid}/stat")).ok()?)
    })
}

fn find(pid: i32, stat: impl Fn(i32) -> Option<Stat>) -> Option<Program> {
    let own = stat(pid)?;
    let forked_from = |child: &Stat| {
        let parent = child.is_fork.then(|| stat(child.parent))??;
        child.is_fork_of(&parent).then_some(parent)
    };
    let line = std::iter::successors(Some(own.clone()), forked_from);
    let first = line.take(STEPS_MAX).last()?;
    let mut name = arrayvec::ArrayString::new();
    // A process chooses its own name, which must not act on a terminal.
    for letter in first.name.chars().take(name.capacity()) {
        name.push(if matches!(letter, ' '..='~') {
            letter
        } else {
            '?'
        });
    }
    Some(Program {
        own: own.id,
        first: first.id,
        name,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fork_belongs_to_its_parent_but_a_new_program_and_a_daemon_do_not() {
        // Columns: the pid, the name, the parent, the flags, the stack, and the first process.
        let table = [
            (1, "init", 0, 0x100, 10, 1),
            (2, "fio", 1, 0x100, 20, 2),
            (3, "job) 1", 2, 0x140, 20, 2),
            (4, "fio", 3, 0x140, 20, 2),
            // Without random addresses, two runs of a program have the same layout.
            (5, "fio", 2, 0x100, 20, 5),
            (6, "qemu", 1, 0x140, 60, 6),
            (7, "fio", 2, 0x140, 70, 7),
            (8, "fio", 2, 0x140, 0, 2),
            (9, "qemu", 1, 0x140, 0, 9),
            (10, "orphan", 99, 0x140, 20, 10),
        ];
        let stat = |pid| {
            let (_, name, parent, flags, stack, _) = table.iter().find(|row| row.0 == pid)?;
            let (some, start) = ("0 ".repeat(12), 100 + pid);
            let text = format!(
                "{pid} ({name}) S {parent} 0 0 0 -1 {flags} {some}{start} 0 0 0 1 1 {stack} 0"
            );
            Stat::parse(pid, &text)
        };
        for (pid, .., first) in table {
            let program = find(pid, stat).unwrap();
            assert_eq!((program.own.pid, program.first.pid), (pid, first));
            assert_eq!(program.first.start_ticks, 100 + first as u64);
        }
        assert_eq!(find(99, stat), None);
    }

    #[test]
    fn a_subshell_belongs_to_its_shell_and_a_name_stays_text() {
        use std::io::{BufRead, BufReader};
        use std::process::{Command, Stdio};
        let script = r"printf 'a\033[2J' > /proc/$$/comm; (echo $BASHPID; read -r _); true";
        let mut shell = Command::new("bash");
        let shell = shell.args(["-c", script]).stdin(Stdio::piped());
        let mut shell = shell.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(shell.stdout.take().unwrap()).lines();
        let fork = lines.next().unwrap().unwrap().parse().unwrap();
        let program = of(fork).unwrap();
        shell.wait().unwrap();
        assert_eq!(
            (program.own.pid, program.first.pid),
            (fork, shell.id().cast_signed())
        );
        assert_eq!(&program.name, "a?[2J");
    }
}
