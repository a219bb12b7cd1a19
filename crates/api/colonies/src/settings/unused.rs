//! Reports the variables of Colonies that have no effect here.

use super::{ColoniesStartup, EnvLookup, HistoryStore, ServerStartFlags};

/// Variables that tune mechanisms which Quorate does not have, with the reason why each is not needed.
const NOT_NEEDED: [(&[&str], &str); 5] = [
    (
        &["COLONIES_CRON_CHECKER_PERIOD", "COLONIES_GENERATOR_CHECKER_PERIOD"],
        "crons and generators start when they are due, without polling",
    ),
    (&["COLONIES_EXCLUSIVE_ASSIGN"], "every assignment is exclusive"),
    (&["COLONIES_CLEANUP_INTERVAL"], "stale executors are unregistered once per minute"),
    (&["COLONIES_INITDB"], "the first start initializes the cluster"),
    (
        &[
            "COLONIES_DB_TYPE",
            "COLONIES_DB_MAX_OPEN_CONNS",
            "COLONIES_DB_MAX_IDLE_CONNS",
            "COLONIES_DB_CONN_MAX_LIFETIME",
            "COLONIES_DB_CONN_MAX_IDLE_TIME",
        ],
        "requests do not use a database",
    ),
];

pub(super) fn report(flags: &ServerStartFlags, lookup: EnvLookup<'_>, startup: &mut ColoniesStartup) {
    for (names, reason) in NOT_NEEDED {
        let set: Vec<&str> = names.iter().copied().filter(|name| lookup(name).is_some()).collect();
        if !set.is_empty() {
            startup.notes.push(format!("{}: not needed, because {reason}", set.join(", ")));
        }
    }
    if lookup("COLONIES_SERVER_PROFILER").as_deref() == Some("true") {
        let warning = "COLONIES_SERVER_PROFILER has no effect, because there is no Go profiler; metrics are \
                       at /metrics on --etcdclientport";
        startup.warnings.push(warning.to_owned());
    }
    if lookup("COLONIES_DB_HOST").is_some() && flags.store != Some(HistoryStore::Postgres) {
        let unused = "COLONIES_DB_...: ignored without --store postgres, because no database is needed";
        if startup.settings.data_dir.exists() {
            startup.notes.push(unused.to_owned());
        } else {
            startup.warnings.push(format!(
                "{unused}. This server starts without the colonies and processes in that database; copy them \
                 with 'quorate migrate colonies'"
            ));
        }
    }
}
