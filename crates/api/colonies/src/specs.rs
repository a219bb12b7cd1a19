//! Specifications of functions and workflows: as clients write them, and as the model has to know them.

use std::collections::{HashMap, HashSet};

use quorate_colonies_wire::objects::{FunctionSpec, WorkflowSpec};
use quorate_colonies_wire::{cpu_millis, cpu_text, memory_bytes, memory_text};
use quorate_models::jobs::{GRAPH_PROCESSES_MAX, JobSpec, ProcessLimits, Name, Resources, Placement, WorkflowTemplate};

use super::message::name;
use super::refused::Refused;

const PRIORITY_MAX: i64 = 50_000;
/// Each variable of a function is shown as an attribute, each dependency of a workflow as an edge: a hundred times what was sent.
const VARIABLES_MAX: usize = 10_000;
const DEPENDENCIES_MAX: usize = 100_000;
/// A process waits in a lane for each executor that it names: so many in a whole workflow, and a tenth for one function.
const EXECUTOR_NAMES_MAX: usize = 10_000;

fn check_count(whose: &str, count: usize, what: &str, max: usize) -> Result<(), Refused> {
    if count <= max {
        return Ok(());
    }
    Err(Refused::bad_request(format!("the {whose} has {count} {what}; at most {max} are possible")))
}

/// Seconds; 0 is as good as no limit.
fn seconds(secs: &mut i64) -> i32 {
    if *secs <= 0 {
        *secs = -1;
    }
    i32::try_from(*secs).unwrap_or(i32::MAX)
}

/// A specification for the model. What is shown of it later is written as servers write it.
pub(super) fn job(mut spec: FunctionSpec) -> Result<JobSpec, Refused> {
    if !(-PRIORITY_MAX..=PRIORITY_MAX).contains(&spec.priority) {
        return Err(Refused::bad_request(format!(
            "Failed to submit function spec, priority outside range [-{PRIORITY_MAX}, {PRIORITY_MAX}]"
        )));
    }
    check_count("function", spec.env.len(), "variables", VARIABLES_MAX)?;
    let wrong = |error: quorate_colonies_wire::QuantityError| Refused::bad_request(error.to_string());
    let conditions = &mut spec.conditions;
    let needs = Resources {
        cpu_millis: cpu_millis(&conditions.cpu).map_err(wrong)?,
        memory_bytes: memory_bytes(&conditions.mem).map_err(wrong)?,
        storage_bytes: memory_bytes(&conditions.storage).map_err(wrong)?,
    };
    conditions.cpu = cpu_text(needs.cpu_millis);
    conditions.mem = memory_text(needs.memory_bytes);
    conditions.storage = memory_text(needs.storage_bytes);
    let names = |field: &str, texts: &[String]| -> Result<Vec<Name>, Refused> {
        texts.iter().map(|text| name(field, text)).collect()
    };
    let any = conditions.executornames.iter().any(|name| name == "*");
    let mut executors = if any { Vec::new() } else { names("executornames", &conditions.executornames)? };
    executors.sort_unstable();
    executors.dedup();
    check_count("function", executors.len(), "names of executors", EXECUTOR_NAMES_MAX / 10)?;
    let placement = Placement {
        executor_type: name("executortype", &conditions.executortype)?,
        location: name("locationname", &conditions.locationname)?,
        function: name("funcname", &spec.funcname)?,
        needs,
    };
    let limits = ProcessLimits {
        wait_secs: seconds(&mut spec.maxwaittime),
        run_secs: seconds(&mut spec.maxexectime),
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
        spec: serde_json::to_string(&spec).expect("a specification can be written"),
    })
}

/// The processes of a workflow, each with the places of those that it depends on.
pub(super) fn jobs(workflow: WorkflowSpec) -> Result<Vec<JobSpec>, Refused> {
    let WorkflowSpec { colonyname, functionspecs } = workflow;
    check_count("workflow", functionspecs.len(), "functions", GRAPH_PROCESSES_MAX)?;
    let mut places = HashMap::new();
    for (place, spec) in functionspecs.iter().enumerate() {
        if spec.nodename.is_empty() {
            return Err(Refused::bad_request("Nodename is missing, check function spec for errors"));
        }
        if places.insert(spec.nodename.clone(), place as u32).is_some() {
            return Err(Refused::bad_request(format!("Duplicate nodename: {}", spec.nodename)));
        }
    }
    let unknown = "Failed to submit workflow, invalid dependencies, are you depending on a nodename that does not exits?";
    let mut jobs = Vec::with_capacity(functionspecs.len());
    for mut spec in functionspecs {
        spec.conditions.colonyname.clone_from(&colonyname);
        let parents: Option<Vec<u32>> =
            spec.conditions.dependencies.iter().map(|parent| places.get(parent).copied()).collect();
        let parents = each_once(parents.ok_or_else(|| Refused::bad_request(unknown))?);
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
        "names of executors",
        EXECUTOR_NAMES_MAX,
    )?;
    if has_cycle(&jobs) {
        return Err(Refused::bad_request(
            "Failed to submit workflow, its functions depend on each other in a circle",
        ));
    }
    Ok(jobs)
}

/// A parent that is named again would hand its output on again.
pub(super) fn each_once(mut parents: Vec<u32>) -> Vec<u32> {
    let mut named = HashSet::new();
    parents.retain(|parent| named.insert(*parent));
    parents
}

fn has_cycle(jobs: &[JobSpec]) -> bool {
    let mut missing: Vec<usize> = jobs.iter().map(|job| job.parents.len()).collect();
    let mut children = vec![Vec::new(); jobs.len()];
    for (place, job) in jobs.iter().enumerate() {
        job.parents.iter().for_each(|parent| children[*parent as usize].push(place));
    }
    let mut free: Vec<usize> = (0..jobs.len()).filter(|place| missing[*place] == 0).collect();
    let mut started = 0;
    while let Some(place) = free.pop() {
        started += 1;
        for child in &children[place] {
            missing[*child] -= 1;
            if missing[*child] == 0 {
                free.push(*child);
            }
        }
    }
    started < jobs.len()
}

/// What a cron or a generator starts, from the text that its client sent.
pub(super) fn recurring(text: &str, colony: &Name) -> Result<WorkflowTemplate, Refused> {
    let unreadable = |error: serde_json::Error| {
        Refused::bad_request(format!("the workflow specification can't be read: {error}"))
    };
    let value: serde_json::Value = serde_json::from_str(text).map_err(unreadable)?;
    let mut workflow: WorkflowSpec =
        serde_json::from_value(quorate_colonies_wire::folded(value, &[])).map_err(unreadable)?;
    workflow.colonyname = colony.as_str().to_owned();
    if workflow.functionspecs.is_empty() {
        return Err(Refused::bad_request("the workflow specification has no functions"));
    }
    Ok(WorkflowTemplate { spec: text.to_owned(), jobs: jobs(workflow)? })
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
    fn workflows_that_can_never_end_are_refused() {
        let made = jobs(workflow(&[("c", &["a", "b", "a"]), ("a", &[]), ("b", &["a"])])).expect("a workflow");
        assert_eq!(
            made.iter().map(|job| job.parents.clone()).collect::<Vec<_>>(),
            [vec![1, 2], vec![], vec![1]]
        );
        for (nodes, why) in [
            (&[("a", &["b"][..]), ("b", &["a"])][..], "circle"),
            (&[("a", &["a"])], "circle"),
            (&[("a", &["x"])], "invalid dependencies"),
            (&[("a", &[]), ("a", &[])], "Duplicate nodename: a"),
            (&[("", &[])], "Nodename is missing"),
        ] {
            let refused = jobs(workflow(nodes)).expect_err(why);
            assert!(refused.status == 400 && refused.message.contains(why), "{refused:?}");
        }
    }

    #[test]
    fn what_is_shown_a_hundred_times_larger_is_bounded() {
        let names: Vec<String> = (0..=VARIABLES_MAX).map(|one| one.to_string()).collect();
        let env = names.iter().map(|name| (name.clone(), String::new())).collect();
        let refused = job(FunctionSpec { env, ..FunctionSpec::default() }).expect_err("too many");
        assert!(refused.message.contains("10001 variables"), "{refused:?}");
        let mut picky = FunctionSpec::default();
        picky.conditions.executornames = names[..1001].to_vec();
        assert!(job(picky).expect_err("too many").message.contains("1001 names of executors"));
        let names: Vec<&str> = names[..450].iter().map(String::as_str).collect();
        let dense: Vec<_> = names.iter().enumerate().map(|(at, name)| (*name, &names[..at])).collect();
        assert!(jobs(workflow(&dense)).expect_err("too many").message.contains("101025 dependencies"));
    }

    #[test]
    fn absurd_numbers_are_refused_or_without_limit() {
        let spec = |priority, maxexectime| FunctionSpec { priority, maxexectime, ..FunctionSpec::default() };
        assert!(job(spec(50_001, 0)).is_err());
        assert_eq!(job(spec(0, 0)).expect("fine").limits.run_secs, -1);
        assert_eq!(job(spec(0, i64::MAX)).expect("fine").limits.run_secs, i32::MAX);
        let mut large = spec(0, 0);
        large.conditions.mem = "7 elephants".to_owned();
        assert!(job(large).is_err());
    }
}
