//! A database of Colonies as one sequence of records.
//!
//! Invariants: the sequence is the same for as long as the database is; a record comes after all that it refers to.

use quorate_colonies_wire::objects::attribute_type;
use serde_json::{Value, json};

use super::tables::{self, ATTRIBUTES, PROCESSES, Table, unscoped};

/// Each process with its attributes, and the name of its executor.
const RUNS: &str = "SELECT p.*, e.executor, a.attributes FROM prod_processes p \
    LEFT JOIN (SELECT colony_name, executor_id, (array_agg(name ORDER BY state, name))[1] AS executor \
        FROM prod_executors GROUP BY 1, 2) e \
    ON e.colony_name = p.target_colony_name AND e.executor_id = p.assigned_executor_id \
    LEFT JOIN (SELECT target_id, json_agg(a ORDER BY attribute_id) AS attributes FROM prod_attributes a GROUP BY 1) a \
    ON a.target_id = p.process_id";

/// The records of one kind.
pub struct Part {
    /// What people call them.
    pub name: &'static str,
    /// The variant of [`quorate_colonies_wire::import::Record`].
    tag: &'static str,
    pub table: Table,
    /// Rows that are equal by these columns are equal in all.
    pub order: &'static str,
}

const fn part(name: &'static str, tag: &'static str, table: Table, order: &'static str) -> Part {
    Part { name, tag, table, order }
}

/// Crons come last, for they begin to run at once.
pub static PARTS: [Part; 16] = [
    part("colonies", "colony", tables::COLONIES, "name"),
    part("users", "user", tables::USERS, "name"),
    part("locations", "location", tables::LOCATIONS, "name"),
    part("executors", "executor", tables::EXECUTORS, "name"),
    part("functions", "function", tables::FUNCTIONS, "function_id"),
    part("files", "file", tables::FILES, "seqnr, file_id"),
    part("snapshots", "snapshot", tables::SNAPSHOTS, "snapshot_id"),
    part("blueprint definitions", "definition", tables::DEFINITIONS, "id"),
    part("blueprints", "blueprint", tables::BLUEPRINTS, "id"),
    part("changes of blueprints", "change", tables::CHANGES, "generation, timestamp, id"),
    part("workflows", "workflow", tables::GRAPHS, "submission_time, processgraph_id"),
    part("processes", "process", PROCESSES, "submission_time, process_id"),
    part("logs", "log", tables::LOGS, "ts, process_id, colony_name, executor_name, msg"),
    part("generators", "generator", tables::GENERATORS, "generator_id"),
    part("packed arguments", "argument", tables::ARGUMENTS, "place"),
    part("crons", "cron", tables::CRONS, "cron_id"),
];

impl Part {
    /// The query for its rows, in no order.
    pub fn rows(&self) -> String {
        match self.tag {
            "workflow" => format!(
                "SELECT g.*, m.members FROM prod_processgraphs g LEFT JOIN (\
                 SELECT processgraph_id, json_agg(r ORDER BY submission_time, process_id) AS members \
                 FROM ({RUNS}) r WHERE processgraph_id <> '' GROUP BY 1) m USING (processgraph_id)"
            ),
            "process" => format!(
                "{RUNS} WHERE NOT EXISTS \
                 (SELECT FROM prod_processgraphs g WHERE g.processgraph_id = p.processgraph_id)"
            ),
            // Nothing else tells in which order they were packed.
            "argument" => format!("SELECT *, ctid AS place FROM {}", self.table.name),
            _ => format!("SELECT * FROM {}", self.table.name),
        }
    }

    /// What a row is called in an error.
    pub fn called(&self, row: &Value) -> String {
        let column = if self.table.key.is_empty() { "ts" } else { self.table.key };
        format!("the row of {} with {column} {}", self.table.name, row[column])
    }

    /// The record of a row.
    pub fn record(&self, row: &Value) -> anyhow::Result<Value> {
        let object = match self.tag {
            "workflow" => {
                let members: anyhow::Result<Value> =
                    row["members"].as_array().into_iter().flatten().map(run).collect();
                json!({ "graph": self.table.object(row)?, "members": members? })
            }
            "process" if row["state"] == 0 && row["wait_for_parents"] == true => {
                anyhow::bail!("it waits for a workflow that is gone")
            }
            "process" => run(row)?,
            _ => self.table.object(row)?,
        };
        Ok(json!({ self.tag: object }))
    }
}

fn run(row: &Value) -> anyhow::Result<Value> {
    let (mut process, mut attributes) = (PROCESSES.object(row)?, Vec::new());
    for attribute in row["attributes"].as_array().into_iter().flatten() {
        match attribute["key"].as_str().filter(|_| attribute["attribute_type"] == attribute_type::ENV) {
            Some(variable) => process["spec"]["env"][variable] = attribute["value"].clone(),
            None => attributes.push(ATTRIBUTES.object(attribute)?),
        }
    }
    process["attributes"] = attributes.into();
    Ok(json!({ "process": process, "executorname": unscoped(&row["executor"], &row["target_colony_name"]) }))
}
