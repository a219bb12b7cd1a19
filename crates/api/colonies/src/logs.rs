//! Calls about logs.

use quorate_colonies_wire::objects;
use quorate_models::jobs::{self, JobsAction, Executor, LogQuery, LogSource, JobsRejection, logs};

use super::Shared;
use super::call::{Answer, Call};
use super::envelope::Reply;
use super::refused::Refused;

const LOGS_MAX: i64 = 500;
const FOUND_MAX: i64 = 100;
const DAYS_MAX: i64 = 30;
/// Logs that one search looks through.
const SEARCHED_MAX: usize = 200_000;
const NANOS_PER_DAY: u64 = 86_400_000_000_000;

impl Shared {
    pub(super) async fn add_log(&self, call: &Call) -> Answer {
        let process = self.numbered(call.message.text("processid"));
        let action = JobsAction::AddLog { process, message: call.message.text("message").to_owned() };
        self.act(call.by, action).await.map_err(|failure| {
            failure.say(|refusal| {
                let why = match refusal {
                    JobsRejection::NoProcess => "Failed to add log, process is nil",
                    JobsRejection::NotRunning | JobsRejection::NotAssigned => {
                        "Failed to set output, process is not running"
                    }
                    JobsRejection::NotOwner => {
                        "Failed to add log, not allowed to add log, only the assigned Executor may att logs"
                    }
                    _ => return None,
                };
                Some(Refused::new(500, why))
            })
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn add_executor_log(&self, call: &Call) -> Answer {
        let (colony, executor) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        let message = call.message.text("message").to_owned();
        self.act(call.by, JobsAction::AddExecutorLog { colony, executor, message }).await.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NotAnExecutor | JobsRejection::NotFound(_) => {
                    Some(Refused::new(403, "Failed to add executor log, executor not found"))
                }
                JobsRejection::NotOwner => {
                    Some(Refused::new(403, "Failed to add executor log, executor name mismatch"))
                }
                _ => None,
            })
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn logs(&self, call: &Call) -> Answer {
        let executor = call.message.name("executorname")?;
        let of = if executor.is_empty() {
            let missing = Refused::new(500, "Failed to get logs, process does not exist");
            LogSource::Process(self.members_process(call, missing).await?.0)
        } else {
            self.fresh().await?;
            let (colony, _) = self.member(call.by, &call.message.name("colonyname")?, true)?;
            let executor = self.found::<Executor>(colony, &executor);
            let executor =
                executor.ok_or_else(|| Refused::new(500, "Failed to get logs, executor does not exist"))?;
            LogSource::Colony { colony, executor: Some(executor.number) }
        };
        let count = call.message.number("count")?;
        if count > LOGS_MAX {
            return Err(Refused::new(403, format!("Count exceeds max log count ({LOGS_MAX})")));
        }
        let query = LogQuery {
            source,
            since: u64::try_from(call.message.number("since")?).unwrap_or(0),
            max: usize::try_from(count).unwrap_or(0),
            latest: call.message.flag("latest"),
        };
        let _pin = self.handle.store().pin();
        let found = logs(&self.handle.store().read(), &query);
        let mut shown = Vec::with_capacity(found.len());
        for log in found {
            let message = self.load_text(log.message).await?;
            shown.push(self.show_log(&log, message));
        }
        Ok(Reply::json(&shown))
    }

    pub(super) fn show_log(&self, log: &jobs::LogMessage, message: String) -> objects::Log {
        let executor = jobs::get::<Executor>(&self.handle.store().read(), log.executor);
        let (name, colony) =
            executor.map(|executor| (executor.value.name, executor.value.colony)).unwrap_or_default();
        objects::Log {
            processid: log.process.map(|process| self.id(process)).unwrap_or_default(),
            colonyname: self.name_of(colony).to_string(),
            executorname: name.to_string(),
            message,
            timestamp: log.time_ns,
        }
    }

    /// The newest logs of a colony that hold a text.
    pub(super) async fn search_logs(&self, call: &Call) -> Answer {
        let name = call.message.name("colonyname")?;
        self.fresh().await?;
        let (colony, _) = self.member(call.by, &name, true)?;
        let (count, days) = (call.message.number("count")?, call.message.number("days")?);
        if count > FOUND_MAX {
            return Err(Refused::bad_request(format!("Count exceeds max log count ({FOUND_MAX})")));
        }
        if days > DAYS_MAX {
            return Err(Refused::bad_request(format!("Count exceeds max day count ({DAYS_MAX})")));
        }
        let days = u64::try_from(days).unwrap_or(0);
        let query = LogQuery {
            source: LogSource::Colony { colony, executor: None },
            since: super::recurring::now().saturating_sub(days * NANOS_PER_DAY),
            max: SEARCHED_MAX,
            latest: true,
        };
        let text = call.message.text("text");
        let _pin = self.handle.store().pin();
        let searched = logs(&self.handle.store().read(), &query);
        let mut shown = Vec::new();
        for log in searched.iter().rev() {
            if shown.len() as i64 >= count {
                break;
            }
            let message = String::from_utf8_lossy(&self.look_at(log.message).await?).into_owned();
            if message.contains(text) {
                self.count_loaded(message.len())?;
                shown.push(self.show_log(log, message));
            }
        }
        Ok(Reply::json(&shown))
    }
}
