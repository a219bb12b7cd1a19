//! The messages about erasures (see `docs/erasure.md`).

use serde::{Deserialize, Serialize};

/// The state of an erasure. It is complete once all members have completed it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ErasureStatus {
    /// Erasures are numbered from 1, and each covers all earlier ones. 0 means that none has been requested.
    pub number: u64,
    pub is_complete: bool,
    /// The members, sorted by name.
    pub members: Vec<MemberErasureStatus>,
}

/// The state of an erasure on one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberErasureStatus {
    pub id: String,
    pub name: String,
    pub state: ErasureState,
}

/// How far a member is with an erasure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ErasureState {
    Complete,
    /// The member has not finished, and the responding member cannot reach it. It erases when it returns.
    Unreachable,
    #[default]
    #[serde(other)]
    InProgress,
}
