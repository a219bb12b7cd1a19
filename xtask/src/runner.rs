//! Selects test steps, runs them in order and reports their results.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};

use crate::command::{self, Job, cpu_time};
use crate::steps::{self, ServerBuild, Step, StepOutcome};

/// The number of log lines that are printed when a step fails.
const FAILURE_LOG_LINES: usize = 60;

/// The options of `cargo xtask test`.
#[derive(Default)]
pub struct TestOptions {
    /// Adds the slow steps, and runs them against the release binary.
    full: bool,
    /// The steps that `--only` names. Empty means the whole suite.
    only: Vec<&'static Step>,
}

impl TestOptions {
    pub fn parse(arguments: &[&str]) -> anyhow::Result<Self> {
        let mut options = Self::default();
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            match *argument {
                "--full" => options.full = true,
                "--only" => {
                    for name in arguments.next().context("--only needs the name of a step")?.split(',') {
                        options.only.push(find_step(name)?);
                    }
                }
                other => bail!("unknown option {other:?} for 'test'"),
            }
        }
        Ok(options)
    }

    fn steps(&self) -> Vec<&'static Step> {
        if !self.only.is_empty() {
            return self.only.clone();
        }
        steps::DEFAULT.iter().chain(if self.full { steps::SLOW } else { &[] }).collect()
    }
}

fn find_step(name: &str) -> anyhow::Result<&'static Step> {
    let step = steps::DEFAULT.iter().chain(steps::SLOW).find(|step| step.name == name);
    step.with_context(|| format!("there is no task or step named {name:?}; see 'cargo xtask steps'"))
}

fn is_slow(step: &Step) -> bool {
    steps::SLOW.iter().any(|slow| slow.name == step.name)
}

/// Runs `cargo xtask test` and returns whether it passed.
pub fn run_suite(options: &TestOptions) -> anyhow::Result<bool> {
    let slow_build = if options.full { ServerBuild::Release } else { ServerBuild::Debug };
    run_steps(&options.steps(), slow_build, &[])
}

/// Runs `cargo xtask STEP [CASE]...` and returns whether it passed.
pub fn run_single_step(name: &str, cases: &[&str]) -> anyhow::Result<bool> {
    let step = find_step(name)?;
    ensure!(cases.is_empty() || steps::WITH_CASES.contains(&name), "the step {name:?} takes no arguments");
    run_steps(&[step], ServerBuild::Debug, cases)
}

/// Runs `steps` in order. A failure in the default suite ends the run, because later steps would usually fail
/// for the same reason. The slow steps are independent of each other, so one run reports all of their
/// failures.
fn run_steps(steps: &[&Step], slow_build: ServerBuild, cases: &[&str]) -> anyhow::Result<bool> {
    command::kill_children_on_signal()?;
    let start = Instant::now();
    let (mut passed, mut failed, mut skipped) = (0, 0, 0);
    for (index, step) in steps.iter().enumerate() {
        let mut job = Job::open(step.name)?;
        job.server_build = if is_slow(step) { slow_build } else { ServerBuild::Debug };
        job.cases = cases.iter().map(|case| (*case).to_owned()).collect();
        println!("==> [{}/{}] {}: {}", index + 1, steps.len(), step.name, step.description);
        let (step_start, cpu_start) = (Instant::now(), cpu_time());
        let outcome = (step.run)(&mut job);
        let time = format_time(step_start.elapsed(), cpu_start);
        match outcome {
            Ok(StepOutcome::Passed(summary)) => {
                passed += 1;
                job.remove_temp_dir();
                println!("    passed   {time}  {summary}");
            }
            Ok(StepOutcome::Skipped(reason)) => {
                skipped += 1;
                println!("    skipped  {reason}");
            }
            Err(error) => {
                failed += 1;
                println!("    FAILED   {time}  {error:#}");
                print_failure_details(&job);
                if !is_slow(step) {
                    break;
                }
            }
        }
    }
    let not_run = steps.len() - passed - failed - skipped;
    if not_run > 0 {
        println!("{not_run} more steps did not run");
    }
    println!("total: {}", format_time(start.elapsed(), Some(Duration::ZERO)));
    println!("{passed} passed, {failed} failed, {skipped} skipped");
    Ok(failed == 0 && passed > 0)
}

fn print_failure_details(job: &Job) {
    if let Some(bytes) = command::free_disk_bytes() {
        println!("    free disk space: {} MB", bytes / 1_000_000);
    }
    println!("---- the end of {}", job.log_path().display());
    println!("{}", job.tail(FAILURE_LOG_LINES));
    println!("----");
}

/// Formats the elapsed time and the CPU time since `cpu_start`. CPU time is more telling on a busy machine.
fn format_time(elapsed: Duration, cpu_start: Option<Duration>) -> String {
    let cpu = cpu_time()
        .zip(cpu_start)
        .map(|(now, start)| format!(", {:.0} s of CPU", (now - start).as_secs_f64()));
    format!("{:.0} s{}", elapsed.as_secs_f64(), cpu.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(arguments: &[&str]) -> Vec<&'static str> {
        TestOptions::parse(arguments).unwrap().steps().iter().map(|step| step.name).collect()
    }

    #[test]
    fn full_suite_runs_the_default_steps_and_then_the_slow_ones() {
        let (default, full) = (selected(&[]), selected(&["--full"]));
        assert!(full.starts_with(&default));
        assert!(full.contains(&"packages") && !default.contains(&"packages"));
    }

    #[test]
    fn only_selects_steps_by_name_and_rejects_unknown_ones() {
        assert_eq!(selected(&["--full", "--only", "console,fmt"]), ["console", "fmt"]);
        assert!(TestOptions::parse(&["--only", "fmt,nothing"]).is_err());
        assert!(TestOptions::parse(&["--only"]).is_err());
    }
}
