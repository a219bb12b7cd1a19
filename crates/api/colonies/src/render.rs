//! Builds the client representation of processes and workflows from the tables.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use quorate_colonies_wire::format_time;
use quorate_colonies_wire::objects::{
    Attribute, GraphEdge, GraphNode, NodeData, NodeStyle, Position, ProcessGraph, attribute_type,
};
use quorate_models::jobs::{
    self, GraphBody, ObjectId, ObjectNumber, Process, ProcessBody, ProcessOutcome, ProcessState, Salt,
    StartInput,
};
use quorate_store::{BodyLocation, Tables};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::ColoniesState;
use super::error::ColoniesError;
use super::response_budget::COPIES_PER_BODY;

const EMPTY_ARRAY: &str = "[]";
/// The number of a workflow's processes that are read under one lock. A submitted workflow has fewer.
const NODES_PER_PAGE: usize = 1024;
/// A process that is not running is rendered without its parents' outputs if they exceed this fraction of the response
/// budget. Otherwise neither the process nor any list that contains it could be read. Its `errors` report this.
const CLOSED_INPUT_BUDGET_DIVISOR: usize = 4;
const INPUT_OMITTED_ERRORS: &str = "[\"The outputs of this process's parents are omitted from 'in', because they are \
                                    too large for a response; read them from the parents\"]";

/// A process as it is sent to clients. JSON that a client supplied is passed through verbatim.
#[derive(Serialize)]
struct ProcessJson<'a> {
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

/// A consistent snapshot of a process's rows.
struct ProcessSnapshot {
    process: Process,
    body: BodyLocation,
    outcomes: Vec<BodyLocation>,
    start_input: Option<BodyLocation>,
    attributes: Vec<(u8, String, BodyLocation)>,
    parents: Vec<ObjectNumber>,
    children: Vec<ObjectNumber>,
    /// The outcomes of the parents, in order.
    parent_outcomes: Vec<BodyLocation>,
    /// Whether `parent_outcomes` was left empty because they are too large.
    is_input_omitted: bool,
}

impl ProcessSnapshot {
    fn new(tables: &Tables, number: ObjectNumber, closed_input_bytes_max: usize) -> Option<Self> {
        let (process, body) = jobs::process_and_body(tables, number)?;
        let (parents, children) = match process.graph {
            Some(_) => jobs::parents_and_children(tables, number),
            None => (Vec::new(), Vec::new()),
        };
        // A process receives its input when it is first assigned.
        let mut parent_outcomes = if process.last_assignee.is_some() || process.started > 0 {
            parents.iter().filter_map(|parent| jobs::outcome(tables, *parent)).collect()
        } else {
            Vec::new()
        };
        let input_bytes: u64 = parent_outcomes.iter().map(|body: &BodyLocation| u64::from(body.len)).sum();
        let is_input_omitted =
            process.state != ProcessState::Running && input_bytes > closed_input_bytes_max as u64;
        if is_input_omitted {
            parent_outcomes.clear();
        }
        Some(Self {
            body,
            outcomes: jobs::outcomes(tables, number),
            start_input: jobs::start_input(tables, &process),

            attributes: jobs::attributes(tables, number),
            parents,
            children,
            parent_outcomes,
            is_input_omitted,
            process,
        })
    }
}

fn deadline_after(time: u64, secs: i32) -> u64 {
    u64::try_from(secs)
        .ok()
        .filter(|secs| time > 0 && *secs > 0)
        .map_or(0, |secs| time.saturating_add(secs * 1_000_000_000))
}

fn raw(text: &str) -> &RawValue {
    serde_json::from_str(if text.is_empty() { EMPTY_ARRAY } else { text })
        .unwrap_or_else(|_| serde_json::from_str(EMPTY_ARRAY).expect("an empty array is valid JSON"))
}

impl ColoniesState {
    /// Reads the rows of a process, after reserving memory for its attributes, parents and children.
    async fn snapshot_of(&self, number: ObjectNumber) -> Result<Option<ProcessSnapshot>, ColoniesError> {
        let parts = jobs::process_part_count(&self.handle.store().read(), number);
        self.reserve_parts(parts).await?;
        let closed_input_bytes_max = self.config.response_bytes_max / CLOSED_INPUT_BUDGET_DIVISOR;
        Ok(ProcessSnapshot::new(&self.handle.store().read(), number, closed_input_bytes_max))
    }

    /// Returns the JSON of a process, or `None` if it does not exist.
    pub(super) async fn render_process(
        &self,
        number: ObjectNumber,
    ) -> Result<Option<Box<RawValue>>, ColoniesError> {
        let _pin = self.handle.store().pin();
        let Some(snapshot) = self.snapshot_of(number).await? else { return Ok(None) };
        let inputs = snapshot.start_input.iter().chain(&snapshot.parent_outcomes);
        self.reserve_bodies(inputs.chain([&snapshot.body]))?;
        let submitted = ProcessBody::decode(&self.load_uncounted(snapshot.body).await?);
        let (mut inputs, mut arguments) = (vec![submitted.input.clone()], None);
        if let Some(location) = snapshot.start_input {
            match StartInput::decode(&self.load_uncounted(location).await?) {
                StartInput::Outputs(outputs) => inputs.push(outputs),
                StartInput::Arguments(json) => arguments = Some(json),
            }
        }
        for location in &snapshot.parent_outcomes {
            if let ProcessOutcome::Success { output } =
                ProcessOutcome::decode(&self.load_uncounted(*location).await?)
            {
                inputs.push(output);
            }
        }
        let input = jobs::concat_json_arrays(inputs.iter().map(String::as_str));
        drop(inputs);
        let (mut out, mut errors) = (String::new(), String::new());
        for location in &snapshot.outcomes {
            match ProcessOutcome::decode(&self.load(*location).await?) {
                ProcessOutcome::Success { output: text } => out = text,
                ProcessOutcome::Failure { errors: text } => errors = text,
            }
        }
        if snapshot.is_input_omitted {
            errors = jobs::concat_json_arrays([errors.as_str(), INPUT_OMITTED_ERRORS]);
        }
        let attributes = self.render_attributes(self.id_salt(), number, &snapshot, &submitted).await?;
        let spec = spec_of(&submitted.spec, arguments.as_deref());
        let process = &snapshot.process;
        let ids = |numbers: &[ObjectNumber]| numbers.iter().map(|number| self.object_id(*number)).collect();
        let rendered = ProcessJson {
            processid: self.object_id(number),
            initiatorid: submitted.initiator.to_string(),
            initiatorname: submitted.initiator_name.as_str(),
            assignedexecutorid: process
                .executor
                .and(process.last_assignee)
                .map(|id| id.to_string())
                .unwrap_or_default(),
            isassigned: process.executor.is_some(),
            state: process.state as i64,
            prioritytime: process.priority_time,
            submissiontime: format_time(process.submitted),
            starttime: format_time(process.started),
            endtime: format_time(process.ended),
            waitdeadline: format_time(deadline_after(process.queued, process.limits.wait_secs)),
            execdeadline: format_time(deadline_after(process.started, process.limits.run_secs)),
            retries: process.retries,
            attributes,
            spec: raw(&spec),
            waitforparents: process.open_parents > 0,
            parents: ids(&snapshot.parents),
            children: ids(&snapshot.children),
            processgraphid: process.graph.map(|graph| self.object_id(graph)).unwrap_or_default(),
            input: raw(&input),
            out: raw(&out),
            errors: raw(&errors),
        };
        let json = serde_json::value::to_raw_value(&rendered);
        Ok(Some(json.expect("the process is serializable")))
    }

    /// Returns the attributes that were set explicitly, plus the specification's environment variables.
    async fn render_attributes(
        &self,
        salt: Salt,
        number: ObjectNumber,
        snapshot: &ProcessSnapshot,
        submitted: &ProcessBody,
    ) -> Result<Vec<Attribute>, ColoniesError> {
        let variables = env_of(&submitted.spec);
        if variables.is_empty() && snapshot.attributes.is_empty() {
            return Ok(Vec::new());
        }
        self.reserve_parts(variables.len()).await?;
        let graph = snapshot.process.graph.map(|graph| self.object_id(graph)).unwrap_or_default();
        let (process, colony) = (self.object_id(number), self.colony_name(snapshot.process.colony));
        // Environment variables are not indexed, so their IDs must encode the process.
        let id = |kind: i64, key: &str| {
            let id = jobs::attribute_id(&process, key, kind);
            let is_indexed = jobs::process_of_attribute(&self.handle.store().read(), id).is_some();
            if is_indexed { id } else { ObjectId::tagged(salt, number, format!("{kind}{key}").as_bytes()) }
        };
        let attribute = |kind: i64, key: &str, value: String| Attribute {
            attributeid: id(kind, key).to_string(),
            targetid: process.clone(),
            targetprocessgraphid: graph.clone(),
            attributetype: kind,
            key: key.to_owned(),
            value,
            targetcolonyname: colony.to_string(),
            state: snapshot.process.state as i64,
        };
        let mut attributes: Vec<Attribute> = variables
            .into_iter()
            .map(|(key, value)| attribute(attribute_type::ENV, &key, value.into_owned()))
            .collect();
        for (kind, key, location) in &snapshot.attributes {
            attributes.push(attribute(i64::from(*kind), key, self.load_text(*location).await?));
        }
        Ok(attributes)
    }

    /// Fills in the fields of a newly added attribute that depend on its process.
    pub(super) fn complete_attribute(&self, number: ObjectNumber, attribute: Attribute) -> Attribute {
        let Some(process) = jobs::get_process(&self.handle.store().read(), number) else { return attribute };
        let targetid = self.object_id(number);
        Attribute {
            attributeid: jobs::attribute_id(&targetid, &attribute.key, attribute.attributetype).to_string(),
            targetid,
            targetprocessgraphid: process.graph.map(|graph| self.object_id(graph)).unwrap_or_default(),
            targetcolonyname: self.colony_name(process.colony).to_string(),
            state: process.state as i64,
            ..attribute
        }
    }

    /// Returns all attributes of a process.
    pub(super) async fn attributes_of(&self, number: ObjectNumber) -> Result<Vec<Attribute>, ColoniesError> {
        let _pin = self.handle.store().pin();
        let Some(snapshot) = self.snapshot_of(number).await? else { return Ok(Vec::new()) };
        let submitted = ProcessBody::decode(&self.load(snapshot.body).await?);
        self.render_attributes(self.id_salt(), number, &snapshot, &submitted).await
    }

    pub(super) async fn render_processes(
        &self,
        numbers: &[ObjectNumber],
    ) -> Result<Vec<Box<RawValue>>, ColoniesError> {
        let mut rendered = Vec::with_capacity(numbers.len());
        for number in numbers {
            // A process may have been removed in the meantime.
            rendered.extend(self.render_process(*number).await?);
        }
        Ok(rendered)
    }

    /// Returns a workflow with the layout of its diagram.
    pub(super) async fn render_graph(
        &self,
        colony: &str,
        number: ObjectNumber,
    ) -> Result<Option<ProcessGraph>, ColoniesError> {
        let _pin = self.handle.store().pin();
        let size = jobs::graph_size(&self.handle.store().read(), number);
        self.reserve_parts(size).await?;
        let (graph, body, numbers) = {
            let tables = self.handle.store().read();
            let Some((graph, body)) = jobs::graph_and_body(&tables, number) else { return Ok(None) };
            (graph, body, jobs::members_of_graph(&tables, number))
        };
        let mut members = Vec::with_capacity(numbers.len());
        for page in numbers.chunks(NODES_PER_PAGE) {
            let edge_ends: usize = {
                let tables = self.handle.store().read();
                page.iter().map(|member| jobs::edge_count(&tables, *member)).sum()
            };
            self.reserve_parts(edge_ends.div_ceil(2)).await?;
            members.extend(DiagramNode::read(&self.handle.store().read(), page));
            tokio::task::coop::consume_budget().await;
        }
        let initiator = GraphBody::decode(&self.load(body).await?);
        for member in &mut members {
            member.label = node_name(&ProcessBody::decode(&self.load_temporarily(member.body).await?).spec);
            self.reserve_bytes(member.label.len().saturating_sub(jobs::NAME_BYTES_MAX) * COPIES_PER_BODY)?;
        }
        Ok(Some(lay_out(self, colony, number, &graph, &initiator, &members)))
    }
}

/// Returns the specification, with its arguments replaced by a generator's if there are any.
fn spec_of<'a>(spec: &'a str, arguments: Option<&str>) -> Cow<'a, str> {
    let Some(arguments) = arguments else { return Cow::Borrowed(spec) };
    let Ok(mut fields) = serde_json::from_str::<BTreeMap<String, &RawValue>>(spec) else {
        return Cow::Borrowed(spec);
    };
    fields.extend([("args".to_owned(), raw(arguments)), ("kwargs".to_owned(), raw("{}"))]);
    Cow::Owned(serde_json::to_string(&fields).expect("the specification is serializable"))
}

fn env_of(spec: &str) -> BTreeMap<Cow<'_, str>, Cow<'_, str>> {
    #[derive(Deserialize)]
    struct Env<'a> {
        #[serde(borrow)]
        env: BTreeMap<Cow<'a, str>, Cow<'a, str>>,
    }
    serde_json::from_str::<Env<'_>>(spec).map(|spec| spec.env).unwrap_or_default()
}

fn node_name(spec: &str) -> String {
    #[derive(Deserialize)]
    struct NodeName {
        nodename: String,
    }
    serde_json::from_str::<NodeName>(spec).map(|spec| spec.nodename).unwrap_or_default()
}

/// A process in the diagram of its workflow.
struct DiagramNode {
    number: ObjectNumber,
    state: ProcessState,
    body: BodyLocation,
    parents: Vec<ObjectNumber>,
    children: Vec<ObjectNumber>,
    label: String,
}

impl DiagramNode {
    fn read(tables: &Tables, numbers: &[ObjectNumber]) -> Vec<Self> {
        let node = |number: ObjectNumber| {
            let (process, body) = jobs::process_and_body(tables, number)?;
            let (parents, children) = jobs::parents_and_children(tables, number);
            Some(Self { number, state: process.state, body, parents, children, label: String::new() })
        };
        numbers.iter().copied().filter_map(node).collect()
    }
}

const BOX_WIDTH: i64 = 150;
const BOX_GAP: i64 = 50;
const ROW_HEIGHT: i64 = 80;

fn color(state: ProcessState) -> &'static str {
    match state {
        ProcessState::Waiting => "#eee8d8",
        ProcessState::Running => "#4689cd",
        ProcessState::Successful => "#92d050",
        ProcessState::Failed => "#cb4239",
        ProcessState::Cancelled => "#f5a623",
    }
}

/// Lays out the diagram in centered rows, by each process's distance from the roots.
fn lay_out(
    shared: &ColoniesState,
    colony: &str,
    number: ObjectNumber,
    graph: &jobs::ProcessGraph,
    initiator: &GraphBody,
    members: &[DiagramNode],
) -> ProcessGraph {
    let nodes: HashMap<ObjectNumber, &DiagramNode> = members.iter().map(|node| (node.number, node)).collect();
    let ids: HashMap<ObjectNumber, String> =
        nodes.keys().map(|number| (*number, shared.object_id(*number))).collect();
    let id = |number: &ObjectNumber| ids.get(number).cloned().unwrap_or_else(|| shared.object_id(*number));
    let roots: Vec<ObjectNumber> =
        members.iter().filter(|node| node.parents.is_empty()).map(|node| node.number).collect();
    let mut rows: Vec<Vec<&DiagramNode>> = Vec::new();
    let mut seen = HashMap::new();
    let mut open: Vec<(ObjectNumber, usize)> = roots.iter().rev().map(|root| (*root, 0)).collect();
    while let Some((number, depth)) = open.pop() {
        let Some(node) = nodes.get(&number).copied().filter(|_| seen.insert(number, depth).is_none()) else {
            continue;
        };
        if rows.len() <= depth {
            rows.resize(depth + 1, Vec::new());
        }
        rows[depth].push(node);
        open.extend(node.children.iter().rev().map(|child| (*child, depth + 1)));
    }
    let width = |row: &Vec<&DiagramNode>| row.len() as i64 * (BOX_WIDTH + BOX_GAP) - BOX_GAP;
    let widest = rows.iter().map(width).max().unwrap_or(0);
    let mut rendered = Vec::new();
    for (depth, row) in rows.iter().enumerate() {
        let left = widest / 2 - width(row) / 2;
        for (column, node) in row.iter().enumerate() {
            let kind = match (node.parents.is_empty(), node.children.is_empty()) {
                (true, _) => "input",
                (false, true) => "output",
                (false, false) => "",
            };
            rendered.push(GraphNode {
                id: id(&node.number),
                data: NodeData { label: node.label.clone() },
                position: Position {
                    x: left + column as i64 * (BOX_WIDTH + BOX_GAP),
                    y: depth as i64 * ROW_HEIGHT,
                },
                kind: kind.to_owned(),
                style: NodeStyle { background: color(node.state).to_owned(), ..NodeStyle::default() },
            });
        }
    }
    let edge = |node: &DiagramNode, child: &ObjectNumber| {
        let (source, target) = (id(&node.number), id(child));
        GraphEdge {
            id: format!("{source}-{target}"),
            source,
            target,
            animated: node.state == ProcessState::Running,
        }
    };
    ProcessGraph {
        processgraphid: id(&number),
        initiatorid: initiator.initiator.to_string(),
        initiatorname: initiator.initiator_name.to_string(),
        colonyname: colony.to_owned(),
        rootprocessids: roots.iter().map(id).collect(),
        state: graph.state() as i64,
        submissiontime: format_time(graph.submitted),
        starttime: format_time(graph.started),
        endtime: format_time(graph.ended),
        processids: members.iter().map(|node| id(&node.number)).collect(),
        nodes: rendered,
        edges: members
            .iter()
            .flat_map(|node| node.children.iter().map(move |child| edge(node, child)))
            .collect(),
    }
}
