//! Reads a Colonies database as a single sequence of records.
//!
//! Invariants:
//!
//! - The sequence is deterministic as long as the database is unchanged.
//! - A record follows every record that it refers to.

use quorate_colonies_wire::objects::attribute_type;
use serde_json::{Value, json};

use super::tables::{self, ATTRIBUTES, PROCESSES, TableSchema, strip_colony_prefix};

/// Selects each process with its attributes and the name of its executor.
const PROCESS_QUERY: &str = "SELECT p.*, e.executor, a.attributes FROM prod_processes p \
    LEFT JOIN (SELECT colony_name, executor_id, (array_agg(name ORDER BY state, name))[1] AS executor \
        FROM prod_executors GROUP BY 1, 2) e \
    ON e.colony_name = p.target_colony_name AND e.executor_id = p.assigned_executor_id \
    LEFT JOIN (SELECT target_id, json_agg(a ORDER BY attribute_id) AS attributes FROM prod_attributes a GROUP BY 1) a \
    ON a.target_id = p.process_id";

/// All records of one kind.
pub struct RecordSet {
    /// The name shown to the user.
    pub name: &'static str,
    /// The variant of [`quorate_colonies_wire::import::ImportRecord`].
    tag: &'static str,
    pub table: TableSchema,
    /// The sort columns. Rows that are equal in these columns are equal in all columns.
    pub order: &'static str,
}

const fn record_set(
    name: &'static str,
    tag: &'static str,
    table: TableSchema,
    order: &'static str,
) -> RecordSet {
    RecordSet { name, tag, table, order }
}

/// The record sets in import order. Crons are last, because they start running as soon as they are imported.
pub static RECORD_SETS: [RecordSet; 16] = [
    record_set("colonies", "colony", tables::COLONIES, "name"),
    record_set("users", "user", tables::USERS, "name"),
    record_set("locations", "location", tables::LOCATIONS, "name"),
    record_set("executors", "executor", tables::EXECUTORS, "name"),
    record_set("functions", "function", tables::FUNCTIONS, "function_id"),
    record_set("files", "file", tables::FILES, "seqnr, file_id"),
    record_set("snapshots", "snapshot", tables::SNAPSHOTS, "added, snapshot_id"),
    record_set("blueprint definitions", "definition", tables::DEFINITIONS, "id"),
    record_set("blueprints", "blueprint", tables::BLUEPRINTS, "id"),
    record_set("blueprint changes", "change", tables::CHANGES, "generation, timestamp, id"),
    record_set("workflows", "workflow", tables::GRAPHS, "submission_time, processgraph_id"),
    record_set("processes", "process", PROCESSES, "submission_time, process_id"),
    record_set("logs", "log", tables::LOGS, "ts, process_id, colony_name, executor_name, msg"),
    record_set("generators", "generator", tables::GENERATORS, "generator_id"),
    record_set("packed arguments", "argument", tables::ARGUMENTS, "place"),
    record_set("crons", "cron", tables::CRONS, "cron_id"),
];

impl RecordSet {
    /// Returns the unordered query for the rows.
    pub fn query(&self) -> String {
        match self.tag {
            "workflow" => format!(
                "SELECT g.*, m.members FROM prod_processgraphs g LEFT JOIN (\
                 SELECT processgraph_id, json_agg(r ORDER BY submission_time, process_id) AS members \
                 FROM ({PROCESS_QUERY}) r WHERE processgraph_id <> '' GROUP BY 1) m USING (processgraph_id)"
            ),
            "process" => format!(
                "{PROCESS_QUERY} WHERE NOT EXISTS \
                 (SELECT FROM prod_processgraphs g WHERE g.processgraph_id = p.processgraph_id)"
            ),
            // Only the physical row position records the order in which the arguments were packed.
            "argument" => format!("SELECT *, ctid AS place FROM {}", self.table.name),
            _ => format!("SELECT * FROM {}", self.table.name),
        }
    }

    /// Describes a row for an error message.
    pub fn describe_row(&self, row: &Value) -> String {
        let column = if self.table.key.is_empty() { "ts" } else { self.table.key };
        format!("the row of {} with {column} {}", self.table.name, row[column])
    }

    /// Converts a row to an import record.
    pub fn row_to_record(&self, row: &Value) -> anyhow::Result<Value> {
        let object = match self.tag {
            "workflow" => {
                let members: anyhow::Result<Value> =
                    row["members"].as_array().into_iter().flatten().map(process_record).collect();
                json!({ "graph": self.table.row_to_object(row)?, "members": members? })
            }
            "process" if row["state"] == 0 && row["wait_for_parents"] == true => {
                anyhow::bail!("the process waits for a workflow that no longer exists")
            }
            "process" => process_record(row)?,
            _ => self.table.row_to_object(row)?,
        };
        Ok(json!({ self.tag: object }))
    }
}

fn process_record(row: &Value) -> anyhow::Result<Value> {
    let (mut process, mut attributes) = (PROCESSES.row_to_object(row)?, Vec::new());
    for attribute in row["attributes"].as_array().into_iter().flatten() {
        match attribute["key"].as_str().filter(|_| attribute["attribute_type"] == attribute_type::ENV) {
            Some(variable) => process["spec"]["env"][variable] = attribute["value"].clone(),
            None => attributes.push(ATTRIBUTES.row_to_object(attribute)?),
        }
    }
    process["attributes"] = attributes.into();
    Ok(
        json!({ "process": process, "executorname": strip_colony_prefix(&row["executor"], &row["target_colony_name"]) }),
    )
}
