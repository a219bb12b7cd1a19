//! What an import says to a server, and hears: `importmsg` and `getimportmsg`, which only Quorate knows.

use serde::{Deserialize, Serialize};

use crate::objects;

/// Records in one call.
pub const RECORDS_MAX: usize = 500;

/// How far an import has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// What the importer calls that which it reads.
    pub source: String,
    /// Records that are done with.
    pub done: u64,
    /// Those of them that are not in the cluster.
    pub leftout: u64,
    /// How long the records of one call may be together, as JSON.
    pub bytesmax: usize,
}

/// A process, and the name of the executor that has or had it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    pub process: objects::Process,
    pub executorname: String,
}

/// One thing of another system, as that would show it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Record {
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
    Process(Box<Run>),
    Workflow {
        graph: objects::ProcessGraph,
        members: Vec<Run>,
    },
    Log(objects::Log),
    Generator(objects::Generator),
    Argument {
        colonyname: String,
        generatorid: String,
        arg: String,
    },
    Cron(objects::Cron),
    /// In place of one that can't be taken.
    LeftOut,
}
