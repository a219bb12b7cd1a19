//! The objects of the wire protocol. Missing fields default to empty. Lists are never serialized as `null`,
//! because several clients cannot parse that.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The numeric states of processes and workflows.
pub mod state {
    pub const WAITING: i64 = 0;
    pub const RUNNING: i64 = 1;
    pub const SUCCESS: i64 = 2;
    pub const FAILED: i64 = 3;
    pub const CANCELLED: i64 = 4;
    /// Matches any state.
    pub const ANY: i64 = -1;
}

/// The numeric types of attributes.
pub mod attribute_type {
    pub const IN: i64 = 0;
    pub const OUT: i64 = 1;
    pub const ERR: i64 = 2;
    pub const ENV: i64 = 3;
}

macro_rules! objects {
    ($($(#[$doc:meta])* $object:ident { $($(#[$of:meta])* $field:ident: $kind:ty,)* })+) => {
        $($(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $object {
            $($(#[$of])* pub $field: $kind,)*
        })+
    };
}

fn is_empty<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

objects! {
    Colony {
        colonyid: String,
        name: String,
    }
    User {
        colonyname: String,
        userid: String,
        name: String,
        email: String,
        phone: String,
    }
    Location {
        locationid: String,
        name: String,
        colonyname: String,
        description: String,
        long: f64,
        lat: f64,
    }
    Gpu {
        name: String,
        mem: String,
        count: i64,
        nodecount: i64,
    }
    Software {
        name: String,
        #[serde(rename = "type")]
        kind: String,
        version: String,
    }
    Hardware {
        model: String,
        nodes: i64,
        cpu: String,
        cores: i64,
        mem: String,
        storage: String,
        gpu: Gpu,
        platform: String,
        architecture: String,
        network: Vec<String>,
    }
    Capabilities {
        hardware: OneOrMore<Hardware>,
        software: OneOrMore<Software>,
    }
    Project {
        allocatedcpu: i64,
        usedcpu: i64,
        allocatedgpu: i64,
        usedgpu: i64,
        allocatedstorage: i64,
        usedstorage: i64,
    }
    Allocations {
        /// Go clients distinguish a missing map from an empty one.
        projects: Option<BTreeMap<String, Project>>,
    }
    Executor {
        executorid: String,
        executortype: String,
        executorname: String,
        colonyname: String,
        state: i64,
        requirefuncreg: bool,
        commissiontime: String,
        lastheardfromtime: String,
        #[serde(skip_serializing_if = "is_empty")]
        locationname: String,
        capabilities: Capabilities,
        allocations: Allocations,
        #[serde(skip_serializing_if = "is_empty")]
        blueprintid: String,
        #[serde(skip_serializing_if = "is_empty")]
        blueprintgen: i64,
    }
    FunctionArg {
        name: String,
        #[serde(rename = "type")]
        kind: String,
        #[serde(skip_serializing_if = "is_empty")]
        description: String,
        #[serde(skip_serializing_if = "is_empty")]
        required: bool,
        #[serde(rename = "enum", skip_serializing_if = "is_empty")]
        values: Vec<String>,
    }
    /// A function that an executor has registered. Times are in seconds.
    Function {
        functionid: String,
        executorname: String,
        executortype: String,
        colonyname: String,
        funcname: String,
        #[serde(skip_serializing_if = "is_empty")]
        description: String,
        #[serde(skip_serializing_if = "is_empty")]
        args: Vec<FunctionArg>,
        counter: u64,
        minwaittime: f64,
        maxwaittime: f64,
        minexectime: f64,
        maxexectime: f64,
        avgwaittime: f64,
        avgexectime: f64,
        #[serde(skip_serializing_if = "is_empty")]
        locationname: String,
    }
    Conditions {
        colonyname: String,
        executornames: Vec<String>,
        executortype: String,
        #[serde(skip_serializing_if = "is_empty")]
        locationname: String,
        dependencies: Vec<String>,
        nodes: i64,
        cpu: String,
        processes: i64,
        #[serde(alias = "processes-per-node")]
        processespernode: i64,
        mem: String,
        storage: String,
        gpu: Gpu,
        walltime: i64,
    }
    SnapshotMount {
        snapshotid: String,
        label: String,
        dir: String,
        keepfiles: bool,
        keepsnapshot: bool,
    }
    KeepLocal {
        keeplocal: bool,
    }
    ConflictResolution {
        onstart: KeepLocal,
        onclose: KeepLocal,
    }
    SyncDirMount {
        label: String,
        dir: String,
        keepfiles: bool,
        onconflicts: ConflictResolution,
    }
    Filesystem {
        mount: String,
        snapshots: Vec<SnapshotMount>,
        dirs: Vec<SyncDirMount>,
    }
    /// The specification of a function call. Times are in seconds, and -1 means unlimited.
    FunctionSpec {
        nodename: String,
        funcname: String,
        args: Vec<Value>,
        kwargs: Map<String, Value>,
        priority: i64,
        maxwaittime: i64,
        maxexectime: i64,
        maxretries: i64,
        conditions: Conditions,
        label: String,
        fs: Filesystem,
        env: BTreeMap<String, String>,
        #[serde(skip_serializing_if = "is_empty")]
        channels: Vec<String>,
    }
    WorkflowSpec {
        colonyname: String,
        functionspecs: Vec<FunctionSpec>,
    }
    Attribute {
        attributeid: String,
        targetid: String,
        targetcolonyname: String,
        targetprocessgraphid: String,
        state: i64,
        attributetype: i64,
        key: String,
        value: String,
    }
    Process {
        processid: String,
        initiatorid: String,
        initiatorname: String,
        assignedexecutorid: String,
        isassigned: bool,
        state: i64,
        prioritytime: i64,
        submissiontime: String,
        starttime: String,
        endtime: String,
        waitdeadline: String,
        execdeadline: String,
        retries: i64,
        attributes: Vec<Attribute>,
        spec: FunctionSpec,
        waitforparents: bool,
        parents: Vec<String>,
        children: Vec<String>,
        processgraphid: String,
        #[serde(rename = "in")]
        input: Vec<Value>,
        out: Vec<Value>,
        errors: Vec<String>,
    }
    Position {
        x: i64,
        y: i64,
    }
    NodeData {
        label: String,
    }
    NodeStyle {
        color: String,
        background: String,
    }
    GraphNode {
        id: String,
        data: NodeData,
        position: Position,
        #[serde(rename = "type")]
        kind: String,
        style: NodeStyle,
    }
    GraphEdge {
        id: String,
        source: String,
        target: String,
        animated: bool,
    }
    ProcessGraph {
        processgraphid: String,
        initiatorid: String,
        initiatorname: String,
        colonyname: String,
        rootprocessids: Vec<String>,
        state: i64,
        submissiontime: String,
        starttime: String,
        endtime: String,
        processids: Vec<String>,
        nodes: Vec<GraphNode>,
        edges: Vec<GraphEdge>,
    }
    Cron {
        cronid: String,
        initiatorid: String,
        initiatorname: String,
        colonyname: String,
        name: String,
        cronexpression: String,
        interval: i64,
        random: bool,
        nextrun: String,
        lastrun: String,
        workflowspec: String,
        prevprocessgraphid: String,
        waitforprevprocessgraph: bool,
        checkerperiod: i64,
    }
    Generator {
        generatorid: String,
        initiatorid: String,
        initiatorname: String,
        colonyname: String,
        name: String,
        workflowspec: String,
        trigger: i64,
        timeout: i64,
        firstpack: String,
        lastrun: String,
        queuesize: i64,
        checkerperiod: i64,
    }
    Log {
        processid: String,
        colonyname: String,
        executorname: String,
        message: String,
        timestamp: u64,
    }
    S3Object {
        server: String,
        port: i64,
        tls: bool,
        accesskey: String,
        secretkey: String,
        region: String,
        encryptionkey: String,
        encryptionalg: String,
        object: String,
        bucket: String,
    }
    Reference {
        protocol: String,
        s3object: S3Object,
    }
    File {
        fileid: String,
        colonyname: String,
        label: String,
        name: String,
        size: i64,
        sequencenr: u64,
        checksum: String,
        checksumalg: String,
        #[serde(rename = "ref")]
        reference: Reference,
        added: String,
    }
    FileData {
        name: String,
        checksum: String,
        size: i64,
        s3filename: String,
    }
    Label {
        name: String,
        files: u64,
    }
    Snapshot {
        snapshotid: String,
        colonyname: String,
        label: String,
        name: String,
        fileids: Vec<String>,
        added: String,
    }
    Statistics {
        colonies: u64,
        executors: u64,
        activeexecutors: u64,
        unregisteredexecutors: u64,
        waitingprocesses: u64,
        runningprocesses: u64,
        successfulprocesses: u64,
        failedprocesses: u64,
        cancelledprocesses: u64,
        waitingworkflows: u64,
        runningworkflows: u64,
        successfulworkflows: u64,
        failedworkflows: u64,
        cancelledworkflows: u64,
    }
    /// A server in the cluster.
    Node {
        name: String,
        host: String,
        /// The port for etcd clients.
        port: u16,
        peerport: u16,
        relayport: u16,
        apiport: u16,
    }
    Cluster {
        nodes: Vec<Node>,
        leader: Node,
        /// The applied log index of the responding server.
        applied: u64,
    }
    Backend {
        #[serde(rename = "type")]
        kind: String,
        port: u16,
        #[serde(skip_serializing_if = "is_empty")]
        host: String,
        #[serde(skip_serializing_if = "is_empty")]
        tls: bool,
        #[serde(skip_serializing_if = "is_empty")]
        insecure: bool,
    }
    ServerInfo {
        buildversion: String,
        buildtime: String,
        backends: Vec<Backend>,
    }
    /// A channel entry. `payload` is base64; a list of byte values is also accepted as input.
    MsgEntry {
        sequence: i64,
        #[serde(skip_serializing_if = "is_empty")]
        inreplyto: i64,
        timestamp: String,
        senderid: String,
        payload: String,
        #[serde(rename = "type", skip_serializing_if = "is_empty")]
        kind: String,
        #[serde(skip_serializing_if = "is_empty")]
        error: String,
    }
    BlueprintMetadata {
        name: String,
        colonyname: String,
        #[serde(skip_serializing_if = "is_empty")]
        locationname: String,
        #[serde(skip_serializing_if = "is_empty")]
        labels: BTreeMap<String, String>,
        #[serde(skip_serializing_if = "is_empty")]
        annotations: BTreeMap<String, String>,
        #[serde(skip_serializing_if = "is_empty")]
        generation: i64,
        #[serde(rename(serialize = "createdAt", deserialize = "createdat"))]
        created_at: String,
        #[serde(rename(serialize = "updatedAt", deserialize = "updatedat"))]
        updated_at: String,
        #[serde(
            rename(serialize = "lastReconciliationProcess", deserialize = "lastreconciliationprocess"),
            skip_serializing_if = "is_empty"
        )]
        last_reconciliation_process: String,
        #[serde(
            rename(serialize = "lastReconciliationTime", deserialize = "lastreconciliationtime"),
            skip_serializing_if = "is_empty"
        )]
        last_reconciliation_time: String,
    }
    Blueprint {
        blueprintid: String,
        kind: String,
        metadata: BlueprintMetadata,
        spec: Map<String, Value>,
        #[serde(skip_serializing_if = "is_empty")]
        status: Map<String, Value>,
    }
    DefinitionNames {
        kind: String,
        #[serde(rename(serialize = "listKind", deserialize = "listkind"))]
        list_kind: String,
        singular: String,
        plural: String,
        #[serde(rename(serialize = "shortNames", deserialize = "shortnames"), skip_serializing_if = "is_empty")]
        short_names: Vec<String>,
    }
    Handler {
        #[serde(rename(serialize = "executorType", deserialize = "executortype"))]
        executor_type: String,
        #[serde(rename(serialize = "functionName", deserialize = "functionname"))]
        function_name: String,
        #[serde(
            rename(serialize = "reconcileInterval", deserialize = "reconcileinterval"),
            skip_serializing_if = "is_empty"
        )]
        reconcile_interval: i64,
    }
    DefinitionSpec {
        group: String,
        version: String,
        names: DefinitionNames,
        scope: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        schema: Option<Value>,
        handler: Handler,
    }
    BlueprintDefinition {
        blueprintdefinitionid: String,
        kind: String,
        metadata: BlueprintMetadata,
        spec: DefinitionSpec,
    }
    BlueprintHistory {
        historyid: String,
        blueprintid: String,
        kind: String,
        namespace: String,
        name: String,
        generation: i64,
        spec: Map<String, Value>,
        #[serde(skip_serializing_if = "is_empty")]
        status: Map<String, Value>,
        timestamp: String,
        changedby: String,
        changetype: String,
    }
}

/// A list that older clients send as a single element without the array.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "OneOrMoreRepr<T>", into = "Vec<T>")]
#[serde(bound(serialize = "T: Clone + Serialize", deserialize = "T: Deserialize<'de>"))]
pub struct OneOrMore<T>(pub Vec<T>);

#[derive(Deserialize)]
#[serde(untagged)]
enum OneOrMoreRepr<T> {
    More(Vec<T>),
    One(T),
}

impl<T> From<OneOrMoreRepr<T>> for OneOrMore<T> {
    fn from(json: OneOrMoreRepr<T>) -> Self {
        Self(match json {
            OneOrMoreRepr::More(list) => list,
            OneOrMoreRepr::One(item) => vec![item],
        })
    }
}

impl<T> From<OneOrMore<T>> for Vec<T> {
    fn from(list: OneOrMore<T>) -> Self {
        list.0
    }
}

impl<T> Default for OneOrMore<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::normalize_json;

    #[test]
    fn missing_or_null_fields_default_and_lists_are_never_null() {
        let json =
            serde_json::json!({ "funcName": "f", "args": null, "conditions": { "executorNames": null } });
        let spec: FunctionSpec =
            serde_json::from_value(normalize_json(json, &[])).expect("the specification parses");
        assert_eq!(spec.funcname, "f");
        let text = serde_json::to_string(&spec).expect("the specification is serializable");
        assert!(!text.contains("null") && text.contains("\"executornames\":[]"), "{text}");
    }

    #[test]
    fn camel_case_fields_round_trip() {
        let handler = Handler { executor_type: "t".to_owned(), ..Handler::default() };
        let json = serde_json::to_value(&handler).expect("the handler is serializable");
        assert_eq!(json["executorType"], "t");
        assert_eq!(
            serde_json::from_value::<Handler>(normalize_json(json, &[])).expect("the handler parses"),
            handler
        );
    }

    #[test]
    fn capabilities_are_read_in_both_forms() {
        for text in [r#"{"hardware":{"cpu":"1000m"}}"#, r#"{"hardware":[{"cpu":"1000m"}]}"#] {
            let capabilities: Capabilities = serde_json::from_str(text).expect("the capabilities parse");
            assert_eq!(capabilities.hardware.0[0].cpu, "1000m");
        }
    }
}
