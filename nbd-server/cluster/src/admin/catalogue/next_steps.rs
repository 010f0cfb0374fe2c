//! The commands and the pages of the manual for the core's codes.

use data_path::channel::Wording;
use replicator::meta::label::LabelError;
use replicator::meta::superblock::{META_VERSION, MetaError};
use replicator::next_step::{Message, NextStep, NextStep::*};
use replicator::recover::RecoverError;
use replicator::wire::hello::HelloError;

const REJOIN: &str = "; see recovery.md, Rejoin after a forced promotion";

/// Returns `text`, which says what is wrong, followed by the remedy.
pub fn advise(text: &str, steps: &[NextStep]) -> String {
    text.to_owned() + &String::from_iter(steps.iter().copied().map(clause))
}

/// Returns a refusal or a log line of the core with its remedy.
pub fn word(message: &Message) -> String {
    advise(&message.text, &message.steps)
}

/// Returns [`word`]. If a program promotes the nodes, a demotion would start a race, so the
/// returned function advises a move instead.
pub fn wording(is_supervised: bool) -> Wording {
    let with_moves = |message: &Message| {
        let clauses = message.steps.iter().map(|step| match *step {
            StepDown => ": move the service to another node first with replctl move NODE".into(),
            TakeOver(name) => format!(": to move the service here, run replctl move {name}"),
            other => clause(other),
        });
        message.text.clone() + &String::from_iter(clauses)
    };
    if is_supervised { with_moves } else { word }
}

/// The words for one step, with the punctuation that joins them to the text before.
fn clause(step: NextStep) -> String {
    let text = match step {
        SeeStatus => "; run replctl status for the next step",
        SeeAllNodes => "; run replctl status --all for the next step",
        AskDataNode => "; run replctl status --all on a data node for the next step",
        AskNextPrimary => {
            ": run replctl status on the next Primary to see whether the change was made"
        }
        FollowProgress => "; follow it with replctl status",
        CheckPeers => "; check the other nodes with replctl status, and try again",
        Explain(code) => &format!("; see replctl explain {code}"),
        ExplainLostHosts => {
            "; if the missing hosts are gone for good, see `replctl explain hosts-lost`"
        }
        PromoteAny => "; run replctl promote on the node that is to serve",
        Promote(name) => &format!(": run replctl promote on {name}, which has data"),
        Force(name) => &format!(
            ". Waiting brings no majority. Acknowledged writes that {name} did not receive are \
             lost if you go on without the old disks of the others. If those disks are gone for \
             good and no missing node has newer data, run `replctl promote --force` on {name}, \
             then `replctl replace NODE` there for each new node; see `replctl explain \
             hosts-lost` first"
        ),
        StartOrForce(name) => &format!(
            "; {name} is confirmed to be off, but may have newer data: start it, or accept the \
             loss of those writes and run replctl promote --force"
        ),
        ConfirmStopped(name) => &format!(
            "; if you are certain that {name} is off, run `replctl confirm-stopped {name}` on \
             this node"
        ),
        ConfirmOtherStopped => "; if you are certain that it is off, run `replctl confirm-stopped`",
        StepDown | TakeOver(_) => ": demote it first",
        OrFence => ", or fence it",
        OrUseAnotherNode => ", or run the command on another node",
        RepeatOnPrimary => ", then run the command on the new Primary",
        Unfence(name) => &format!("; when it is safe to promote, run repl-fence unfence {name}"),
        StartPeer => {
            ": start repld there (after replctl create, if its disks are new) and try again"
        }
        Replace(name) => &format!("; run `replctl replace {name}`"),
        Return(name) => &format!("; run `replctl return {name}`"),
        ReturnOrReplace(name) => &format!(
            "; run `replctl return {name}`, or `replctl replace {name}` if it has new disks"
        ),
        DropUnlisted => ": add it again, and run `replctl drop` before removing it",
        Rejoin => REJOIN,
        ResetWitness => {
            "; the witness must be set up again: replctl status --all has the commands, also see \
             witness.md"
        }
        Invalidate(name) => {
            &format!("; `replctl invalidate` on {name} discards their data and lets it join")
        }
        DiscardOneHistory => &format!("; replctl invalidate discards the data of one side{REJOIN}"),
        DiscardPeersHistory => {
            ", and `replctl invalidate --force` there discards its data: copy what you need from \
             it, run that, and try again"
        }
        RecreatePeer => {
            ": if its data may be discarded, stop repld there, run `replctl create --wipe --seed`, \
             start repld and try again"
        }
        Wipe => "; `replctl create --wipe` destroys the data in a node's stores and recreates them",
        ResumeIo => ": run replctl resume-io to release them",
        StopVerify => "; to stop it, run replctl verify --stop",
        Repair => "; run replctl verify --repair",
        Adjust => ", then run replctl adjust",
        On(node) => &format!(" on {}", node.as_deref().unwrap_or("the Primary")),
    };
    text.to_owned()
}

/// Returns the reason why a node cannot start from its disks, with the remedy.
pub fn start_error(error: impl Into<RecoverError>) -> String {
    use RecoverError::{Kind, Label, Meta, Staged};
    let error = error.into();
    let remedy = match error {
        Meta(MetaError::Blank) => ": run `replctl create`",
        Meta(MetaError::Version(found)) if found < META_VERSION => {
            ", and `replctl create --wipe` destroys this node's copy; unless the other nodes have \
             the data, first back up the volumes with that version"
        }
        Meta(MetaError::Damaged { .. }) | Label(LabelError::Size) | Staged => {
            ". If the other nodes have the data (replctl status --all), `replctl create --wipe \
             --seed` discards this node's journal and keeps its stores"
        }
        Label(LabelError::NoLabel) => {
            ". If the journal is lost and the other nodes have the data (replctl status --all), \
             `replctl create --wipe --seed` overwrites that file or device and keeps the stores"
        }
        Label(LabelError::Foreign) => {
            ". If it is lost and the other nodes have the data (replctl status --all), set an \
             unused device as the journal and run `replctl create --wipe --seed`, which keeps the \
             stores"
        }
        Kind { .. } => {
            ". Changing the role with `replctl create --wipe` destroys this node's copy: first \
             make sure that the other nodes have the data"
        }
        _ => "",
    };
    format!("{error}{remedy}")
}

/// Returns the reason why a peer's hello is refused, with the remedy.
pub fn hello_error(error: &HelloError) -> String {
    match error {
        HelloError::Digest => format!("{error}, and run replctl adjust where it changed"),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_follow_the_text_in_their_order() {
        let [a, b] = ["a", "b"].map(|name| name.try_into().unwrap());
        for (primary, place) in [(Some(a), "a"), (None, "the Primary")] {
            assert_eq!(
                advise("new", &[Replace(b), On(primary)]),
                format!("new; run `replctl replace b` on {place}")
            );
        }
        assert_eq!(word(&"no remedy".into()), "no remedy");
    }

    #[test]
    fn a_move_replaces_the_demotion_where_a_program_promotes() {
        let (text, steps) = (
            "b is Primary".into(),
            vec![TakeOver("a".try_into().unwrap()), OrFence],
        );
        let message = Message { text, steps };
        assert_eq!(
            [false, true].map(|is_supervised| wording(is_supervised)(&message)),
            [
                "b is Primary: demote it first, or fence it",
                "b is Primary: to move the service here, run replctl move a, or fence it"
            ]
        );
    }

    #[test]
    fn damaged_disks_have_a_command_and_those_of_a_newer_version_have_none() {
        let labels = [LabelError::NoLabel, LabelError::Foreign, LabelError::Size];
        let older = MetaError::Version(META_VERSION - 1);
        let metas = [MetaError::Blank, MetaError::Damaged { intact: 1 }, older];
        let texts = labels.map(start_error).into_iter();
        for text in texts.chain(metas.map(start_error)) {
            assert!(text.contains("`replctl create"), "{text}");
        }
        assert!(start_error(RecoverError::Staged).contains("--wipe --seed"));
        assert!(!start_error(MetaError::Version(META_VERSION + 1)).contains("replctl"));
    }
}
