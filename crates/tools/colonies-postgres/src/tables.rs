//! The table schemas of Colonies 1.9, and the mapping between columns and object fields. Rows are transferred
//! as JSON.
//!
//! Invariant: the database accepts the row built from any object, whatever a client has stored in it.

use ColumnType::{Bigint, Boolean, Bytes, Cpu, Float, Integer, Json, Scoped, Text, Texts, Time};
use anyhow::Context as _;
use quorate_colonies_wire::{cpu_millis, cpu_text, memory_bytes, memory_text};
use serde_json::{Value, json};

/// Longer strings are truncated, because a statement is limited to 1 GiB.
const TEXT_BYTES_MAX: usize = 64 << 20;

/// The encoding of a field in its column.
#[derive(Clone, Copy)]
enum ColumnType {
    Text,
    Texts,
    Integer,
    Bigint,
    Float,
    Boolean,
    Time,
    /// Serialized JSON text.
    Json,
    /// A name prefixed with the colony name and a colon.
    Scoped,
    /// A CPU amount in millicores.
    Cpu,
    /// An amount of memory in bytes.
    Bytes,
}

/// The schema of one table.
pub struct TableSchema {
    pub name: &'static str,
    /// The primary key, or an empty string if there is none.
    pub key: &'static str,
    /// The columns, each with a JSON pointer to its field. Tables that are only read list only the columns
    /// that are needed.
    columns: &'static [(&'static str, ColumnType, &'static str)],
}

impl ColumnType {
    fn sql(self) -> &'static str {
        match self {
            Text | Json | Scoped => "text",
            Texts => "text[]",
            Integer => "integer",
            Bigint | Cpu | Bytes => "bigint",
            Float => "double precision",
            Boolean => "boolean",
            Time => "timestamptz",
        }
    }
}

/// Truncates `text` and replaces NUL characters, which PostgreSQL does not allow in text.
fn sanitize_text(text: &str) -> Value {
    let truncated = String::from_utf8_lossy(&text.as_bytes()[..text.len().min(TEXT_BYTES_MAX)]);
    truncated.replace('\0', "\u{fffd}").into()
}

/// Returns the string in `value`, or an empty string if it is not a string.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl TableSchema {
    fn join_columns(&self, format_column: impl Fn(&str, ColumnType) -> String) -> String {
        self.columns.iter().map(|(name, kind, _)| format_column(name, *kind)).collect::<Vec<_>>().join(", ")
    }

    /// Returns the CREATE TABLE statement.
    pub fn create_statement(&self) -> String {
        let key = if self.key.is_empty() { String::new() } else { format!(", PRIMARY KEY ({})", self.key) };
        format!(
            "CREATE TABLE {} ({}{key})",
            self.name,
            self.join_columns(|name, kind| format!("{name} {}", kind.sql()))
        )
    }

    /// Returns the statement that upserts a JSON array of rows. `primary_key` is the table's actual primary
    /// key in the database.
    pub fn upsert_statement(&self, primary_key: Option<&str>) -> String {
        let (Self { name, key, .. }, columns) = (self, self.join_columns(|name, _| name.to_owned()));
        let rows = format!("{columns} FROM json_populate_recordset(NULL::{name}, $1::text::json)");
        if key.is_empty() {
            return format!("INSERT INTO {name} ({columns}) SELECT {rows}");
        }
        let changes = self.join_columns(|name, _| format!("{name} = excluded.{name}"));
        let unique = primary_key.unwrap_or(key);
        format!(
            "INSERT INTO {name} ({columns}) SELECT DISTINCT ON ({key}) {rows} \
             ON CONFLICT ({unique}) DO UPDATE SET {changes}"
        )
    }

    /// Converts an object to a row.
    pub fn object_to_row(&self, object: &Value) -> Value {
        let bigint = |number: u64| json!(i64::try_from(number).unwrap_or(i64::MAX));
        let cell = |kind, field: &Value| match kind {
            Text => sanitize_text(text(field)),
            Texts => field.as_array().into_iter().flatten().map(|item| sanitize_text(text(item))).collect(),
            Json => sanitize_text(&field.to_string()),
            Scoped => sanitize_text(&format!("{}:{}", text(&object["colonyname"]), text(field))),
            Integer => json!(field.as_i64().unwrap_or(0).clamp(i32::MIN.into(), i32::MAX.into())),
            Bigint => json!(field.as_i64().unwrap_or(0)),
            Float => json!(field.as_f64().unwrap_or(0.0)),
            Cpu => bigint(cpu_millis(text(field)).unwrap_or(0)),
            Bytes => bigint(memory_bytes(text(field)).unwrap_or(0)),
            Boolean | Time => field.clone(),
        };
        self.columns
            .iter()
            .map(|(name, kind, pointer)| {
                (*name, cell(*kind, object.pointer(pointer).unwrap_or(&Value::Null)))
            })
            .collect()
    }

    /// Converts a row to an object. The row must have been read with the time zone set to UTC.
    pub fn row_to_object(&self, row: &Value) -> anyhow::Result<Value> {
        let mut object = json!({});
        for (name, kind, pointer) in self.columns {
            let cell = &row[name];
            let field = match kind {
                _ if cell.is_null() => continue,
                Json if cell == "" => continue,
                Json => serde_json::from_str(text(cell))
                    .with_context(|| format!("column {name} is not valid JSON"))?,
                Scoped => strip_colony_prefix(cell, &row["colony_name"]).into(),
                Cpu => cpu_text(cell.as_u64().unwrap_or(0)).into(),
                Bytes => memory_text(cell.as_u64().unwrap_or(0)).into(),
                Time if !text(cell).contains(['+', 'Z']) => format!("{}Z", text(cell)).into(),
                _ => cell.clone(),
            };
            *pointer.split('/').skip(1).fold(&mut object, |parent, segment| &mut parent[segment]) = field;
        }
        Ok(object)
    }
}

/// Removes the colony prefix from a name.
pub fn strip_colony_prefix<'a>(name: &'a Value, colony: &Value) -> &'a str {
    text(name).strip_prefix(text(colony)).and_then(|rest| rest.strip_prefix(':')).unwrap_or(text(name))
}

pub const COLONIES: TableSchema = TableSchema {
    name: "prod_colonies",
    key: "name",
    columns: &[("name", Text, "/name"), ("colony_id", Text, "/colonyid")],
};

pub const USERS: TableSchema = TableSchema {
    name: "prod_users",
    key: "name",
    columns: &[
        ("name", Scoped, "/name"),
        ("user_id", Text, "/userid"),
        ("colony_name", Text, "/colonyname"),
        ("email", Text, "/email"),
        ("phone", Text, "/phone"),
    ],
};

pub const LOCATIONS: TableSchema = TableSchema {
    name: "prod_locations",
    key: "name",
    columns: &[
        ("name", Scoped, "/name"),
        ("location_id", Text, "/locationid"),
        ("colony_name", Text, "/colonyname"),
        ("description", Text, "/description"),
        ("long", Float, "/long"),
        ("lat", Float, "/lat"),
    ],
};

pub const EXECUTORS: TableSchema = TableSchema {
    name: "prod_executors",
    key: "name",
    columns: &[
        ("name", Scoped, "/executorname"),
        ("executor_type", Text, "/executortype"),
        ("executor_id", Text, "/executorid"),
        ("colony_name", Text, "/colonyname"),
        ("state", Integer, "/state"),
        ("require_func_reg", Boolean, "/requirefuncreg"),
        ("commissiontime", Time, "/commissiontime"),
        ("lastheardfrom", Time, "/lastheardfromtime"),
        ("long", Float, "/long"),
        ("lat", Float, "/lat"),
        ("locname", Text, "/locname"),
        ("locdesc", Text, "/locdesc"),
        ("hardware", Json, "/capabilities/hardware"),
        ("software", Json, "/capabilities/software"),
        ("allocations", Json, "/allocations"),
        ("node_id", Text, "/nodeid"),
        ("blueprint_id", Text, "/blueprintid"),
        ("blueprint_gen", Bigint, "/blueprintgen"),
        ("location_name", Text, "/locationname"),
    ],
};

pub const FUNCTIONS: TableSchema = TableSchema {
    name: "prod_functions",
    key: "function_id",
    columns: &[
        ("function_id", Text, "/functionid"),
        ("executor_name", Text, "/executorname"),
        ("colony_name", Text, "/colonyname"),
        ("funcname", Text, "/funcname"),
        ("description", Text, "/description"),
        ("args", Json, "/args"),
        ("counter", Integer, "/counter"),
        ("minwaittime", Float, "/minwaittime"),
        ("maxwaittime", Float, "/maxwaittime"),
        ("avgwaittime", Float, "/avgwaittime"),
        ("minexectime", Float, "/minexectime"),
        ("maxexectime", Float, "/maxexectime"),
        ("avgexectime", Float, "/avgexectime"),
    ],
};

pub const FILES: TableSchema = TableSchema {
    name: "prod_files",
    key: "file_id",
    columns: &[
        ("file_id", Text, "/fileid"),
        ("colony_name", Text, "/colonyname"),
        ("label", Text, "/label"),
        ("name", Text, "/name"),
        ("size", Bigint, "/size"),
        ("checksum", Text, "/checksum"),
        ("checksum_alg", Text, "/checksumalg"),
        ("added", Time, "/added"),
        ("protocol", Text, "/ref/protocol"),
        ("s3_server", Text, "/ref/s3object/server"),
        ("s3_port", Integer, "/ref/s3object/port"),
        ("s3_tls", Boolean, "/ref/s3object/tls"),
        ("s3_accesskey", Text, "/ref/s3object/accesskey"),
        ("s3_secretkey", Text, "/ref/s3object/secretkey"),
        ("s3_region", Text, "/ref/s3object/region"),
        ("s3_enckey", Text, "/ref/s3object/encryptionkey"),
        ("s3_encalg", Text, "/ref/s3object/encryptionalg"),
        ("s3_obj", Text, "/ref/s3object/object"),
        ("s3_bucket", Text, "/ref/s3object/bucket"),
    ],
};

pub const SNAPSHOTS: TableSchema = TableSchema {
    name: "prod_snapshots",
    key: "snapshot_id",
    columns: &[
        ("snapshot_id", Text, "/snapshotid"),
        ("colony_name", Text, "/colonyname"),
        ("label", Text, "/label"),
        ("name", Scoped, "/name"),
        ("file_ids", Texts, "/fileids"),
        ("added", Time, "/added"),
    ],
};

pub const DEFINITIONS: TableSchema =
    TableSchema { name: "prod_blueprintdefinitions", key: "id", columns: &[("data", Json, "")] };

pub const BLUEPRINTS: TableSchema =
    TableSchema { name: "prod_blueprints", key: "id", columns: &[("data", Json, "")] };

pub const CHANGES: TableSchema = TableSchema {
    name: "prod_blueprint_history",
    key: "id",
    columns: &[
        ("id", Text, "/historyid"),
        ("blueprint_id", Text, "/blueprintid"),
        ("kind", Text, "/kind"),
        ("namespace", Text, "/namespace"),
        ("name", Text, "/name"),
        ("generation", Bigint, "/generation"),
        ("spec", Json, "/spec"),
        ("status", Json, "/status"),
        ("timestamp", Time, "/timestamp"),
        ("changed_by", Text, "/changedby"),
        ("change_type", Text, "/changetype"),
    ],
};

pub const PROCESSES: TableSchema = TableSchema {
    name: "prod_processes",
    key: "process_id",
    columns: &[
        ("process_id", Text, "/processid"),
        ("target_colony_name", Text, "/spec/conditions/colonyname"),
        ("target_executor_names", Texts, "/spec/conditions/executornames"),
        ("assigned_executor_id", Text, "/assignedexecutorid"),
        ("state", Integer, "/state"),
        ("is_assigned", Boolean, "/isassigned"),
        ("executor_type", Text, "/spec/conditions/executortype"),
        ("submission_time", Time, "/submissiontime"),
        ("start_time", Time, "/starttime"),
        ("end_time", Time, "/endtime"),
        ("wait_deadline", Time, "/waitdeadline"),
        ("exec_deadline", Time, "/execdeadline"),
        ("errors", Texts, "/errors"),
        ("nodename", Text, "/spec/nodename"),
        ("funcname", Text, "/spec/funcname"),
        ("args", Json, "/spec/args"),
        ("kwargs", Json, "/spec/kwargs"),
        ("max_wait_time", Integer, "/spec/maxwaittime"),
        ("max_exec_time", Integer, "/spec/maxexectime"),
        ("retries", Integer, "/retries"),
        ("max_retries", Integer, "/spec/maxretries"),
        ("dependencies", Texts, "/spec/conditions/dependencies"),
        ("priority", Integer, "/spec/priority"),
        ("prioritytime", Bigint, "/prioritytime"),
        ("wait_for_parents", Boolean, "/waitforparents"),
        ("parents", Texts, "/parents"),
        ("children", Texts, "/children"),
        ("processgraph_id", Text, "/processgraphid"),
        ("input", Json, "/in"),
        ("output", Json, "/out"),
        ("label", Text, "/spec/label"),
        ("fs", Json, "/spec/fs"),
        ("nodes", Integer, "/spec/conditions/nodes"),
        ("cpu", Cpu, "/spec/conditions/cpu"),
        ("processes", Integer, "/spec/conditions/processes"),
        ("processes_per_node", Integer, "/spec/conditions/processespernode"),
        ("memory", Bytes, "/spec/conditions/mem"),
        ("storage", Bytes, "/spec/conditions/storage"),
        ("gpuname", Text, "/spec/conditions/gpu/name"),
        ("gpucount", Json, "/spec/conditions/gpu/count"),
        ("gpumem", Bytes, "/spec/conditions/gpu/mem"),
        ("walltime", Bigint, "/spec/conditions/walltime"),
        ("initiator_id", Text, "/initiatorid"),
        ("initiator_name", Text, "/initiatorname"),
        ("blueprint", Text, "/blueprint"),
        ("channels", Texts, "/spec/channels"),
        ("location_name", Text, "/spec/conditions/locationname"),
    ],
};

pub const ATTRIBUTES: TableSchema = TableSchema {
    name: "prod_attributes",
    key: "attribute_id",
    columns: &[
        ("attribute_id", Text, "/attributeid"),
        ("key", Text, "/key"),
        ("value", Text, "/value"),
        ("attribute_type", Integer, "/attributetype"),
        ("target_id", Text, "/targetid"),
        ("target_colony_name", Text, "/targetcolonyname"),
        ("processgraph_id", Text, "/targetprocessgraphid"),
        ("added", Time, "/added"),
        ("state", Integer, "/state"),
    ],
};

pub const GRAPHS: TableSchema = TableSchema {
    name: "prod_processgraphs",
    key: "processgraph_id",
    columns: &[
        ("processgraph_id", Text, "/processgraphid"),
        ("target_colony_name", Text, "/colonyname"),
        ("roots", Texts, "/rootprocessids"),
        ("state", Integer, "/state"),
        ("submission_time", Time, "/submissiontime"),
        ("start_time", Time, "/starttime"),
        ("end_time", Time, "/endtime"),
        ("initiator_id", Text, "/initiatorid"),
        ("initiator_name", Text, "/initiatorname"),
    ],
};

pub const LOGS: TableSchema = TableSchema {
    name: "prod_logs",
    key: "",
    columns: &[
        ("process_id", Text, "/processid"),
        ("colony_name", Text, "/colonyname"),
        ("executor_name", Text, "/executorname"),
        ("ts", Bigint, "/timestamp"),
        ("msg", Text, "/message"),
        ("added", Time, "/added"),
    ],
};

pub const GENERATORS: TableSchema = TableSchema {
    name: "prod_generators",
    key: "generator_id",
    columns: &[
        ("generator_id", Text, "/generatorid"),
        ("colony_name", Text, "/colonyname"),
        ("name", Text, "/name"),
        ("workflow_spec", Text, "/workflowspec"),
        ("trigger", Integer, "/trigger"),
        ("timeout", Integer, "/timeout"),
        ("lastrun", Time, "/lastrun"),
        ("initiator_id", Text, "/initiatorid"),
        ("initiator_name", Text, "/initiatorname"),
    ],
};

pub const ARGUMENTS: TableSchema = TableSchema {
    name: "prod_generatorargs",
    key: "generatorarg_id",
    columns: &[
        ("generator_id", Text, "/generatorid"),
        ("colony_name", Text, "/colonyname"),
        ("arg", Text, "/arg"),
    ],
};

pub const CRONS: TableSchema = TableSchema {
    name: "prod_crons",
    key: "cron_id",
    columns: &[
        ("cron_id", Text, "/cronid"),
        ("colony_name", Text, "/colonyname"),
        ("name", Text, "/name"),
        ("cron_expr", Text, "/cronexpression"),
        ("interval", Integer, "/interval"),
        ("random", Boolean, "/random"),
        ("next_run", Time, "/nextrun"),
        ("last_run", Time, "/lastrun"),
        ("workflow_spec", Text, "/workflowspec"),
        ("prev_processgraph_id", Text, "/prevprocessgraphid"),
        ("wait_for_prev_processgraph", Boolean, "/waitforprevprocessgraph"),
        ("initiator_id", Text, "/initiatorid"),
        ("initiator_name", Text, "/initiatorname"),
    ],
};

/// A Quorate extension: Colonies has no statistics table.
pub const STATISTICS: TableSchema = TableSchema {
    name: "prod_statistics",
    key: "colony_name, added",
    columns: &[
        ("colony_name", Text, "/colonyname"),
        ("added", Time, "/added"),
        ("executors", Bigint, "/executors"),
        ("active_executors", Bigint, "/activeexecutors"),
        ("unregistered_executors", Bigint, "/unregisteredexecutors"),
        ("waiting_processes", Bigint, "/waitingprocesses"),
        ("running_processes", Bigint, "/runningprocesses"),
        ("successful_processes", Bigint, "/successfulprocesses"),
        ("failed_processes", Bigint, "/failedprocesses"),
        ("cancelled_processes", Bigint, "/cancelledprocesses"),
        ("waiting_workflows", Bigint, "/waitingworkflows"),
        ("running_workflows", Bigint, "/runningworkflows"),
        ("successful_workflows", Bigint, "/successfulworkflows"),
        ("failed_workflows", Bigint, "/failedworkflows"),
        ("cancelled_workflows", Bigint, "/cancelledworkflows"),
    ],
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_values_are_made_storable() {
        let conditions = json!({ "cpu": "18446744073709551615m", "gpu": { "mem": "much" } });
        let spec = json!({ "maxretries": i64::MAX, "args": ["\0"], "conditions": conditions });
        let row = PROCESSES.object_to_row(&json!({ "errors": ["a\0"], "spec": spec }));
        let cells = ["errors", "args", "max_retries", "cpu", "gpumem"].map(|name| &row[name]);
        assert_eq!(json!(cells), json!([["a\u{fffd}"], r#"["\u0000"]"#, i32::MAX, i64::MAX, 0]));
    }

    #[test]
    fn names_with_colons_round_trip() {
        let row = EXECUTORS.object_to_row(&json!({ "colonyname": "a:b", "executorname": "c:d" }));
        assert_eq!(row["name"], "a:b:c:d");
        assert_eq!(EXECUTORS.row_to_object(&row).expect("the row is valid")["executorname"], "c:d");
    }
}
