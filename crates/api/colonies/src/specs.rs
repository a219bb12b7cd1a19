//! Converts clients' function and workflow specifications to the form that the model needs.

use std::collections::{HashMap, HashSet};

use quorate_colonies_wire::objects::{FunctionSpec, WorkflowSpec};
use quorate_colonies_wire::{cpu_millis, cpu_text, memory_bytes, memory_text};
use quorate_models::jobs::{
    GRAPH_PROCESSES_MAX, JobSpec, Name, Placement, ProcessLimits, Resources, WorkflowTemplate,
};

use super::envelope::check_parsing_cost;
use super::error::ColoniesError;
use super::message::name;

const PRIORITY_MAX: i64 = 50_000;
/// Limits on environment variables and dependencies. Responses render each variable as an attribute and each
/// dependency as an edge, which is about a hundred times larger than the request.
const VARIABLES_MAX: usize = 10_000;
const DEPENDENCIES_MAX: usize = 100_000;
/// The maximum number of executor names in a workflow; one function may have a tenth of it. A process is
/// queued once for each executor that it names.
const EXECUTOR_NAMES_MAX: usize = 10_000;

fn check_count(subject: &str, count: usize, items: &str, max: usize) -> Result<(), ColoniesError> {
    if count <= max {
        return Ok(());
    }
    Err(ColoniesError::bad_request(format!("the {subject} has {count} {items}; the limit is {max}")))
}

/// Converts a time limit in seconds, treating 0 or less as unlimited (-1).
fn seconds(secs: i64) -> i32 {
    if secs <= 0 { -1 } else { i32::try_from(secs).unwrap_or(i32::MAX) }
}

/// Converts a function specification to a job. The stored specification is normalized in the same way as the
/// Colonies server does it.
pub(super) fn job(mut spec: FunctionSpec) -> Result<JobSpec, ColoniesError> {
    if !(-PRIORITY_MAX..=PRIORITY_MAX).contains(&spec.priority) {
        return Err(ColoniesError::bad_request(format!(
            "Failed to submit function spec, priority outside range [-{PRIORITY_MAX}, {PRIORITY_MAX}]"
        )));
    }
    check_count("function", spec.env.len(), "variables", VARIABLES_MAX)?;
    let invalid = |error: quorate_colonies_wire::QuantityError| ColoniesError::bad_request(error.to_string());
    let conditions = &mut spec.conditions;
    let needs = Resources {
        cpu_millis: cpu_millis(&conditions.cpu).map_err(invalid)?,
        memory_bytes: memory_bytes(&conditions.mem).map_err(invalid)?,
        storage_bytes: memory_bytes(&conditions.storage).map_err(invalid)?,
    };
    conditions.cpu = cpu_text(needs.cpu_millis);
    conditions.mem = memory_text(needs.memory_bytes);
    conditions.storage = memory_text(needs.storage_bytes);
    conditions.gpu.mem = memory_text(memory_bytes(&conditions.gpu.mem).map_err(invalid)?);
    let names = |field: &str, texts: &[String]| -> Result<Vec<Name>, ColoniesError> {
        texts.iter().map(|text| name(field, text)).collect()
    };
    // The wildcard counts only if it is the sole name.
    if conditions.executornames == ["*"] {
        conditions.executornames.clear();
    }
    let mut executors = names("executornames", &conditions.executornames)?;
    executors.sort_unstable();
    executors.dedup();
    check_count("function", executors.len(), "executor names", EXECUTOR_NAMES_MAX / 10)?;
    let placement = Placement {
        executor_type: name("executortype", &conditions.executortype)?,
        location: name("locationname", &conditions.locationname)?,
        function: name("funcname", &spec.funcname)?,
        needs,
    };
    if spec.maxexectime == 0 {
        spec.maxexectime = -1;
    }
    let limits = ProcessLimits {
        wait_secs: seconds(spec.maxwaittime),
        run_secs: seconds(spec.maxexectime),
        retries: i32::try_from(spec.maxretries).unwrap_or(if spec.maxretries < 0 { -1 } else { i32::MAX }),
    };
    Ok(JobSpec {
        placement,
        executors,
        priority: spec.priority as i32,
        limits,
        label: name("label", &spec.label)?,
        channels: names("channels", &spec.channels)?,
        parents: Vec::new(),
        spec: serde_json::to_string(&spec).expect("the specification is serializable"),
    })
}

/// Converts a workflow to jobs, each with the indexes of its parents. `node_status` is the status for an error
/// in the names of the nodes, which Colonies reports differently for different requests.
pub(super) fn jobs(workflow: WorkflowSpec, node_status: u16) -> Result<Vec<JobSpec>, ColoniesError> {
    let WorkflowSpec { colonyname, functionspecs } = workflow;
    check_count("workflow", functionspecs.len(), "functions", GRAPH_PROCESSES_MAX)?;
    let mut indexes = HashMap::new();
    for (index, spec) in functionspecs.iter().enumerate() {
        if spec.nodename.is_empty() {
            return Err(ColoniesError::new(
                node_status,
                "Nodename is missing, check function spec for errors",
            ));
        }
        if indexes.insert(spec.nodename.clone(), index as u32).is_some() {
            return Err(ColoniesError::new(node_status, format!("Duplicate nodename: {}", spec.nodename)));
        }
    }
    let unknown = "Failed to submit workflow, invalid dependencies, are you depending on a nodename that does not exits?";
    let mut jobs = Vec::with_capacity(functionspecs.len());
    for mut spec in functionspecs {
        spec.conditions.colonyname.clone_from(&colonyname);
        let parents: Option<Vec<u32>> =
            spec.conditions.dependencies.iter().map(|parent| indexes.get(parent).copied()).collect();
        let parents = dedup_parents(parents.ok_or_else(|| ColoniesError::new(node_status, unknown))?);
        jobs.push(JobSpec { parents, ..job(spec)? });
    }
    check_count(
        "workflow",
        jobs.iter().map(|job| job.parents.len()).sum(),
        "dependencies",
        DEPENDENCIES_MAX,
    )?;
    check_count(
        "workflow",
        jobs.iter().map(|job| job.executors.len()).sum(),
        "executor names",
        EXECUTOR_NAMES_MAX,
    )?;
    if has_cycle(&jobs) {
        return Err(ColoniesError::bad_request(
            "Failed to submit workflow, its dependencies contain a cycle",
        ));
    }
    Ok(jobs)
}

/// Removes duplicate parents, which would pass on their output more than once.
pub(super) fn dedup_parents(mut parents: Vec<u32>) -> Vec<u32> {
    let mut seen = HashSet::new();
    parents.retain(|parent| seen.insert(*parent));
    parents
}

fn has_cycle(jobs: &[JobSpec]) -> bool {
    let mut missing: Vec<usize> = jobs.iter().map(|job| job.parents.len()).collect();
    let mut children = vec![Vec::new(); jobs.len()];
    for (index, job) in jobs.iter().enumerate() {
        job.parents.iter().for_each(|parent| children[*parent as usize].push(index));
    }
    let mut ready: Vec<usize> = (0..jobs.len()).filter(|index| missing[*index] == 0).collect();
    let mut started = 0;
    while let Some(index) = ready.pop() {
        started += 1;
        for child in &children[index] {
            missing[*child] -= 1;
            if missing[*child] == 0 {
                ready.push(*child);
            }
        }
    }
    started < jobs.len()
}

/// Parses the workflow specification of a cron or generator.
pub(super) fn workflow_template(text: &str, colony: &Name) -> Result<WorkflowTemplate, ColoniesError> {
    let invalid_json = |error: serde_json::Error| {
        ColoniesError::bad_request(format!("cannot parse the workflow specification: {error}"))
    };
    // The request held this text as one string, so it has not been checked yet.
    check_parsing_cost("the workflow specification", text.as_bytes())?;
    let value: serde_json::Value = serde_json::from_str(text).map_err(invalid_json)?;
    let mut workflow: WorkflowSpec =
        serde_json::from_value(quorate_colonies_wire::normalize_json(value, &[])).map_err(invalid_json)?;
    // Colonies would submit the workflow to the other colony, without authorization.
    if !workflow.colonyname.is_empty() && workflow.colonyname != colony.as_str() {
        return Err(ColoniesError::bad_request(format!(
            "the workflow specification names another colony than <{colony}>, to which its cron or generator \
             belongs; add the cron or generator to the colony that should run the workflow"
        )));
    }
    workflow.colonyname = colony.as_str().to_owned();
    if workflow.functionspecs.is_empty() {
        return Err(ColoniesError::bad_request("the workflow specification has no functions"));
    }
    Ok(WorkflowTemplate { spec: text.to_owned(), jobs: jobs(workflow, 400)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workflow(nodes: &[(&str, &[&str])]) -> WorkflowSpec {
        let spec = |(node, dependencies): &(&str, &[&str])| {
            let mut spec = FunctionSpec { nodename: (*node).to_owned(), ..FunctionSpec::default() };
            spec.conditions.dependencies = dependencies.iter().map(|&name| name.to_owned()).collect();
            spec
        };
        WorkflowSpec { colonyname: "c".to_owned(), functionspecs: nodes.iter().map(spec).collect() }
    }

    #[test]
    fn invalid_workflows_are_rejected() {
        let converted = jobs(workflow(&[("c", &["a", "b", "a"]), ("a", &[]), ("b", &["a"])]), 400)
            .expect("the workflow is valid");
        assert_eq!(
            converted.iter().map(|job| job.parents.clone()).collect::<Vec<_>>(),
            [vec![1, 2], vec![], vec![1]]
        );
        for (nodes, expected) in [
            (&[("a", &["b"][..]), ("b", &["a"])][..], "cycle"),
            (&[("a", &["a"])], "cycle"),
            (&[("a", &["x"])], "invalid dependencies"),
            (&[("a", &[]), ("a", &[])], "Duplicate nodename: a"),
            (&[("", &[])], "Nodename is missing"),
        ] {
            let error = jobs(workflow(nodes), 400).expect_err(expected);
            assert!(error.status == 400 && error.message.contains(expected), "{error:?}");
        }
    }

    #[test]
    fn variables_executor_names_and_dependencies_are_limited() {
        let names: Vec<String> = (0..=VARIABLES_MAX).map(|number| number.to_string()).collect();
        let env = names.iter().map(|name| (name.clone(), String::new())).collect();
        let error = job(FunctionSpec { env, ..FunctionSpec::default() })
            .expect_err("the function has too many variables");
        assert!(error.message.contains("10001 variables"), "{error:?}");
        let mut many_executors = FunctionSpec::default();
        many_executors.conditions.executornames = names[..1001].to_vec();
        assert!(
            job(many_executors)
                .expect_err("the function has too many executor names")
                .message
                .contains("1001 executor names")
        );
        let names: Vec<&str> = names[..450].iter().map(String::as_str).collect();
        let dense: Vec<_> = names.iter().enumerate().map(|(index, name)| (*name, &names[..index])).collect();
        assert!(
            jobs(workflow(&dense), 400)
                .expect_err("the workflow has too many dependencies")
                .message
                .contains("101025 dependencies")
        );
    }

    #[test]
    fn template_cannot_name_another_colony() {
        let own = Name::try_from("own").expect("the name is short enough");
        let status = |colony: &str| {
            let text = format!(r#"{{"colonyname":"{colony}","functionspecs":[{{"nodename":"a"}}]}}"#);
            workflow_template(&text, &own).err().map(|error| error.status)
        };
        assert_eq!(["", "own", "other"].map(status), [None, None, Some(400)]);
    }

    #[test]
    fn template_may_have_many_numbers_but_not_as_many_objects() {
        let status = |argument: &str| {
            let text =
                format!(r#"{{"functionspecs":[{{"nodename":"a","args":[{}0]}}]}}"#, argument.repeat(60_000));
            workflow_template(&text, &Name::default()).err().map(|error| error.status)
        };
        assert_eq!(["0,", r#""{[","#, r#"{"":0},"#].map(status), [None, None, Some(413)]);
    }

    #[test]
    fn out_of_range_numbers_are_rejected_or_unlimited() {
        let spec = |priority, maxexectime| FunctionSpec { priority, maxexectime, ..FunctionSpec::default() };
        assert!(job(spec(50_001, 0)).is_err());
        assert_eq!(job(spec(0, 0)).expect("the specification is valid").limits.run_secs, -1);
        assert_eq!(job(spec(0, i64::MAX)).expect("the specification is valid").limits.run_secs, i32::MAX);
        let mut large = spec(0, 0);
        large.conditions.mem = "7 elephants".to_owned();
        assert!(job(large).is_err());
    }
}
