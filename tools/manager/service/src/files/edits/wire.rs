//! The form in which `files take` sends an edit to the active host, which may have any version.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::files::body::{Body, Packed};
use crate::files::state::State;

#[derive(Serialize, Deserialize)]
pub(super) struct Edit {
    path: PathBuf,
    /// Empty unless the old body is known, and has the kind of `after`.
    before: Packed,
    after: Option<(State, Packed)>,
}

impl From<super::Edit> for Edit {
    fn from(edit: super::Edit) -> Self {
        let kind = edit.body().map(Body::kind);
        let before = edit.before.filter(|old| Some(old.kind()) == kind);
        Self {
            path: edit.path,
            before: before.map(Body::pack).unwrap_or_default(),
            after: edit
                .after
                .map(|(access, body)| (State::of(&body, access), body.pack())),
        }
    }
}

impl From<Edit> for super::Edit {
    fn from(
        Edit {
            path,
            before,
            after,
        }: Edit,
    ) -> Self {
        Self {
            path,
            before: after
                .as_ref()
                .map(|(state, _)| Body::unpack(state.kind, before)),
            after: after.map(|(state, packed)| (state.access, Body::unpack(state.kind, packed))),
        }
    }
}
