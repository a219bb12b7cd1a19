//! Processes and workflows as clients see them, put together from what the tables have.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use quorate_colonies_wire::objects::{
    Attribute, FunctionSpec, GraphEdge, GraphNode, NodeData, NodeStyle, Position, ProcessGraph,
    attribute_type,
};
use quorate_colonies_wire::time;
use quorate_models::jobs::{
    self, Executor, ProcessGraph, GraphBody, ObjectId, Identity, ObjectNumber, ProcessOutcome, Process, Salt, ProcessState, ProcessBody,
};
use quorate_store::{BodyLocation, Tables};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::Shared;
use super::refused::Refused;

const NOTHING: &str = "[]";

/// What is sent of a process; what clients said comes as it was written.
#[derive(Serialize)]
struct Shown<'a> {
    processid: String,
    initiatorid: String,
    initiatorname: &'a str,
    assignedexecutorid: String,
    isassigned: bool,
    state: i64,
    prioritytime: i64,
    submissiontime: String,
    starttime: String,
    endtime: String,
    waitdeadline: String,
    execdeadline: String,
    retries: u32,
    attributes: Vec<Attribute>,
    spec: &'a RawValue,
    waitforparents: bool,
    parents: Vec<String>,
    children: Vec<String>,
    processgraphid: String,
    #[serde(rename = "in")]
    input: &'a RawValue,
    out: &'a RawValue,
    errors: &'a RawValue,
}

/// What the tables have of a process, at one moment.
struct Gathered {
    process: Process,
    body: BodyLocation,
    outcome: Option<BodyLocation>,
    executor: Option<Identity>,
    attributes: Vec<(u8, String, BodyLocation)>,
    parents: Vec<ObjectNumber>,
    children: Vec<ObjectNumber>,
    /// What the parents came to, in their order.
    handed_on: Vec<BodyLocation>,
}

impl Gathered {
    fn new(tables: &Tables, number: ObjectNumber) -> Option<Self> {
        let (process, body) = jobs::process_and_body(tables, number)?;
        let (parents, children) = match process.graph {
            Some(_) => jobs::parents_and_children(tables, number),
            None => (Vec::new(), Vec::new()),
        };
        let handed_on = match process.state {
            ProcessState::Waiting => Vec::new(),
            _ => parents.iter().filter_map(|parent| jobs::outcome(tables, *parent)).collect(),
        };
        Some(Self {
            body,
            outcome: jobs::outcome(tables, number),
            executor: process
                .executor
                .and_then(|executor| Some(jobs::get::<Executor>(tables, executor)?.value.id)),
            attributes: jobs::attributes(tables, number),
            parents,
            children,
            handed_on,
            process,
        })
    }
}

fn after(time: u64, secs: i32) -> u64 {
    u64::try_from(secs)
        .ok()
        .filter(|secs| time > 0 && *secs > 0)
        .map_or(0, |secs| time.saturating_add(secs * 1_000_000_000))
}

fn raw(text: &str) -> &RawValue {
    serde_json::from_str(if text.is_empty() { NOTHING } else { text })
        .unwrap_or_else(|_| serde_json::from_str(NOTHING).expect("an empty list"))
}

impl Shared {
    /// The JSON of a process; `None`: there is no such process.
    pub(super) async fn show_process(&self, number: ObjectNumber) -> Result<Option<Box<RawValue>>, Refused> {
        let _pin = self.handle.store().pin();
        let (gathered, salt) = {
            let tables = self.handle.store().read();
            (Gathered::new(&tables, number), jobs::meta(&tables).unwrap_or_default().salt)
        };
        let Some(gathered) = gathered else { return Ok(None) };
        let submitted = ProcessBody::decode(&self.load(gathered.body).await?);
        let mut inputs = vec![submitted.input.clone()];
        for at in &gathered.handed_on {
            if let ProcessOutcome::Success { output: out } = ProcessOutcome::decode(&self.load(*at).await?) {
                inputs.push(out);
            }
        }
        let input = jobs::concat_json_arrays(inputs.iter().map(String::as_str));
        let (mut out, mut errors) = (String::new(), String::new());
        if let Some(at) = gathered.outcome {
            match ProcessOutcome::decode(&self.load(at).await?) {
                ProcessOutcome::Success { output: text } => out = text,
                ProcessOutcome::Failure { errors: text } => errors = text,
            }
        }
        let attributes = self.show_attributes(salt, number, &gathered, &submitted).await?;
        let spec = spec_of(&submitted);
        let process = &gathered.process;
        let ids = |numbers: &[ObjectNumber]| numbers.iter().map(|number| self.id(*number)).collect();
        let shown = Shown {
            processid: self.id(number),
            initiatorid: submitted.initiator.to_string(),
            initiatorname: submitted.initiator_name.as_str(),
            assignedexecutorid: gathered.executor.map(|executor| executor.to_string()).unwrap_or_default(),
            isassigned: process.executor.is_some(),
            state: process.state as i64,
            prioritytime: process.priority_time,
            submissiontime: time(process.submitted),
            starttime: time(process.started),
            endtime: time(process.ended),
            waitdeadline: time(after(process.queued, process.limits.wait_secs)),
            execdeadline: time(after(process.started, process.limits.run_secs)),
            retries: process.retries,
            attributes,
            spec: raw(&spec),
            waitforparents: process.waits_for_parents,
            parents: ids(&gathered.parents),
            children: ids(&gathered.children),
            processgraphid: process.graph.map(|graph| self.id(graph)).unwrap_or_default(),
            input: raw(&input),
            out: raw(&out),
            errors: raw(&errors),
        };
        let json = serde_json::value::to_raw_value(&shown);
        Ok(Some(json.expect("what is shown can be written")))
    }

    /// Those that were set, and the variables of the specification.
    async fn show_attributes(
        &self,
        salt: Salt,
        number: ObjectNumber,
        gathered: &Gathered,
        submitted: &ProcessBody,
    ) -> Result<Vec<Attribute>, Refused> {
        let variables = env_of(&submitted.spec);
        if variables.is_empty() && gathered.attributes.is_empty() {
            return Ok(Vec::new());
        }
        self.count_made(variables.len() + gathered.attributes.len()).await?;
        let graph = gathered.process.graph.map(|graph| self.id(graph)).unwrap_or_default();
        let (process, colony) = (self.id(number), self.name_of(gathered.process.colony));
        // Variables are in no table: their ids have to lead to the process by themselves.
        let id = |kind: i64, key: &str| {
            let id = jobs::attribute_id(&process, key, kind);
            let is_known = jobs::process_of_attribute(&self.handle.store().read(), id).is_some();
            if is_known { id } else { ObjectId::tagged(salt, number, format!("{kind}{key}").as_bytes()) }
        };
        let attribute = |kind: i64, key: &str, value: String| Attribute {
            attributeid: id(kind, key).to_string(),
            targetid: process.clone(),
            targetprocessgraphid: graph.clone(),
            attributetype: kind,
            key: key.to_owned(),
            value,
            targetcolonyname: colony.to_string(),
            state: gathered.process.state as i64,
        };
        let mut attributes: Vec<Attribute> = variables
            .into_iter()
            .map(|(key, value)| attribute(attribute_type::ENV, &key, value.into_owned()))
            .collect();
        for (kind, key, at) in &gathered.attributes {
            attributes.push(attribute(i64::from(*kind), key, self.load_text(*at).await?));
        }
        Ok(attributes)
    }

    /// All attributes of a process.
    pub(super) async fn attributes_of(&self, number: ObjectNumber) -> Result<Vec<Attribute>, Refused> {
        let _pin = self.handle.store().pin();
        let gathered = Gathered::new(&self.handle.store().read(), number);
        let Some(gathered) = gathered else { return Ok(Vec::new()) };
        let submitted = ProcessBody::decode(&self.load(gathered.body).await?);
        self.show_attributes(self.salt(), number, &gathered, &submitted).await
    }

    pub(super) async fn show_processes(&self, numbers: &[ObjectNumber]) -> Result<Vec<Box<RawValue>>, Refused> {
        let mut shown = Vec::with_capacity(numbers.len());
        for number in numbers {
            // One may be gone by now.
            shown.extend(self.show_process(*number).await?);
        }
        Ok(shown)
    }

    /// A workflow with a picture of it.
    pub(super) async fn show_graph(
        &self,
        colony: &str,
        number: ObjectNumber,
    ) -> Result<Option<ProcessGraph>, Refused> {
        let _pin = self.handle.store().pin();
        let (graph, body, members) = {
            let tables = self.handle.store().read();
            let Some((graph, body)) = jobs::graph_and_body(&tables, number) else { return Ok(None) };
            (graph, body, Node::all(&tables, number))
        };
        self.count_made(members.iter().map(|member| 1 + member.children.len()).sum()).await?;
        let by = GraphBody::decode(&self.load(body).await?);
        let mut nodes = HashMap::new();
        for mut member in members.clone() {
            let submitted = ProcessBody::decode(&self.look_at(member.body).await?);
            member.label = named(&submitted.spec);
            nodes.insert(member.number, member);
        }
        Ok(Some(drawn(self, colony, number, &graph, &by, &members, &nodes)))
    }
}

/// The specification, with the arguments that a generator had for it.
fn spec_of(submitted: &ProcessBody) -> Cow<'_, str> {
    if submitted.arguments.is_empty() {
        return Cow::Borrowed(&submitted.spec);
    }
    let Ok(mut spec) = serde_json::from_str::<FunctionSpec>(&submitted.spec) else {
        return Cow::Borrowed(&submitted.spec);
    };
    spec.args = serde_json::from_str(&submitted.arguments).unwrap_or_default();
    spec.kwargs.clear();
    Cow::Owned(serde_json::to_string(&spec).expect("a specification can be written"))
}

fn env_of(spec: &str) -> BTreeMap<Cow<'_, str>, Cow<'_, str>> {
    #[derive(Deserialize)]
    struct Env<'a> {
        #[serde(borrow)]
        env: BTreeMap<Cow<'a, str>, Cow<'a, str>>,
    }
    serde_json::from_str::<Env<'_>>(spec).map(|spec| spec.env).unwrap_or_default()
}

fn named(spec: &str) -> String {
    #[derive(Deserialize)]
    struct Named {
        nodename: String,
    }
    serde_json::from_str::<Named>(spec).map(|spec| spec.nodename).unwrap_or_default()
}

/// A process as it stands in the picture of its workflow.
#[derive(Clone)]
struct Node {
    number: ObjectNumber,
    state: ProcessState,
    body: BodyLocation,
    parents: Vec<ObjectNumber>,
    children: Vec<ObjectNumber>,
    label: String,
}

impl Node {
    fn all(tables: &Tables, graph: ObjectNumber) -> Vec<Self> {
        let node = |number: ObjectNumber| {
            let (process, body) = jobs::process_and_body(tables, number)?;
            let (parents, children) = jobs::parents_and_children(tables, number);
            Some(Self { number, state: process.state, body, parents, children, label: String::new() })
        };
        jobs::members_of_graph(tables, graph).into_iter().filter_map(node).collect()
    }
}

const BOX_WIDTH: i64 = 150;
const BOX_GAP: i64 = 50;
const ROW_HEIGHT: i64 = 80;

fn colour(state: ProcessState) -> &'static str {
    match state {
        ProcessState::Waiting => "#eee8d8",
        ProcessState::Running => "#4689cd",
        ProcessState::Successful => "#92d050",
        ProcessState::Failed => "#cb4239",
        ProcessState::Cancelled => "#f5a623",
    }
}

/// Rows by how far a process is from where the workflow begins, each in the middle.
fn drawn(
    shared: &Shared,
    colony: &str,
    number: ObjectNumber,
    graph: &ProcessGraph,
    by: &GraphBody,
    members: &[Node],
    nodes: &HashMap<ObjectNumber, Node>,
) -> ProcessGraph {
    let ids: HashMap<ObjectNumber, String> = nodes.keys().map(|number| (*number, shared.id(*number))).collect();
    let id = |number: &ObjectNumber| ids.get(number).cloned().unwrap_or_else(|| shared.id(*number));
    let roots: Vec<ObjectNumber> =
        members.iter().filter(|node| node.parents.is_empty()).map(|node| node.number).collect();
    let mut rows: Vec<Vec<&Node>> = Vec::new();
    let mut seen = HashMap::new();
    let mut open: Vec<(ObjectNumber, usize)> = roots.iter().rev().map(|root| (*root, 0)).collect();
    while let Some((number, depth)) = open.pop() {
        let Some(node) = nodes.get(&number).filter(|_| seen.insert(number, depth).is_none()) else {
            continue;
        };
        if rows.len() <= depth {
            rows.resize(depth + 1, Vec::new());
        }
        rows[depth].push(node);
        open.extend(node.children.iter().rev().map(|child| (*child, depth + 1)));
    }
    let width = |row: &Vec<&Node>| row.len() as i64 * (BOX_WIDTH + BOX_GAP) - BOX_GAP;
    let widest = rows.iter().map(width).max().unwrap_or(0);
    let mut shown = Vec::new();
    for (depth, row) in rows.iter().enumerate() {
        let left = widest / 2 - width(row) / 2;
        for (place, node) in row.iter().enumerate() {
            let kind = match (node.parents.is_empty(), node.children.is_empty()) {
                (true, _) => "input",
                (false, true) => "output",
                (false, false) => "",
            };
            shown.push(GraphNode {
                id: id(&node.number),
                data: NodeData { label: node.label.clone() },
                position: Position {
                    x: left + place as i64 * (BOX_WIDTH + BOX_GAP),
                    y: depth as i64 * ROW_HEIGHT,
                },
                kind: kind.to_owned(),
                style: NodeStyle { background: colour(node.state).to_owned(), ..NodeStyle::default() },
            });
        }
    }
    let edge = |node: &Node, child: &ObjectNumber| {
        let (source, target) = (id(&node.number), id(child));
        GraphEdge { id: format!("{source}-{target}"), source, target, animated: node.state == ProcessState::Running }
    };
    ProcessGraph {
        processgraphid: id(&number),
        initiatorid: by.initiator.to_string(),
        initiatorname: by.initiator_name.to_string(),
        colonyname: colony.to_owned(),
        rootprocessids: roots.iter().map(id).collect(),
        state: graph.state() as i64,
        submissiontime: time(graph.submitted),
        starttime: time(graph.started),
        endtime: time(graph.ended),
        processids: members.iter().map(|node| id(&node.number)).collect(),
        nodes: shown,
        edges: members
            .iter()
            .flat_map(|node| node.children.iter().map(move |child| edge(node, child)))
            .collect(),
    }
}
