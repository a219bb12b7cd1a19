//! The payloads of `importmsg` and `getimportmsg`, two Quorate extensions for importing data from another
//! Colonies server.

use serde::{Deserialize, Serialize};

use crate::objects;

/// The maximum number of records in one request.
pub const RECORDS_MAX: usize = 500;

/// The progress of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportStatus {
    /// The importer's name for its data source.
    pub source: String,
    /// The number of records processed.
    pub done: u64,
    /// The number of processed records that were not imported.
    pub leftout: u64,
    /// The maximum total JSON size of the records in one request.
    pub bytesmax: usize,
}

/// A process, and the name of the executor that runs or ran it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProcessRecord {
    pub process: objects::Process,
    pub executorname: String,
}

/// One object to import, in the form in which the source system serializes it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportRecord {
    Colony(objects::Colony),
    User(objects::User),
    Location(objects::Location),
    Executor(objects::Executor),
    Function(objects::Function),
    File(objects::File),
    Snapshot(objects::Snapshot),
    Definition(Box<objects::BlueprintDefinition>),
    Blueprint(objects::Blueprint),
    Change(objects::BlueprintHistory),
    Process(Box<ProcessRecord>),
    Workflow {
        graph: objects::ProcessGraph,
        members: Vec<ProcessRecord>,
    },
    Log(objects::Log),
    Generator(objects::Generator),
    Argument {
        colonyname: String,
        generatorid: String,
        arg: String,
    },
    Cron(objects::Cron),
    /// A placeholder for a record that cannot be imported.
    LeftOut,
}
