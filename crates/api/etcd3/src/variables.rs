//! The `/debug/vars` endpoint: process and Raft statistics as one JSON object, under etcd's names.
//!
//! The command line is reported without its arguments, because they may contain passwords.

use quorate_member::process;
use serde_json::json;

use super::Etcd3Thread;

pub(super) fn debug_vars_json(thread: &Etcd3Thread) -> String {
    let status = thread.handle().status();
    let state = match (status.is_leader, status.is_learner, status.leader) {
        (true, ..) => "StateLeader",
        (_, false, None) => "StateCandidate",
        _ => "StateFollower",
    };
    let leader = status.leader.map_or_else(|| "0".to_owned(), |leader| format!("{:x}", leader.0));
    let memory = process::memory();
    let variables = json!({
        "cmdline": [std::env::args_os().next().unwrap_or_default().to_string_lossy()],
        "file_descriptor_limit": process::open_files_max(),
        "memstats": { "Alloc": memory.resident_bytes, "Sys": memory.virtual_bytes },
        "raft.status": {
            "id": format!("{:x}", thread.handle().identity().member.0),
            "term": status.term.0,
            "commit": status.committed.0,
            "applied": status.applied.0,
            "lead": leader,
            "raftState": state,
        },
    });
    format!("{variables:#}\n")
}
