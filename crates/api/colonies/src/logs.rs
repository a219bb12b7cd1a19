//! Handlers for logs.

use std::ops::ControlFlow;

use quorate_colonies_wire::objects;
use quorate_models::jobs::{self, Executor, JobsAction, JobsRejection, LogQuery, LogSource, ScanCursor};

use super::ColoniesState;
use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::ColoniesError;
use super::listing::push_up_to;
use super::response_budget::COPIES_PER_BODY;

const LOGS_MAX: i64 = 500;
const SEARCH_RESULTS_MAX: i64 = 100;
const DAYS_MAX: i64 = 30;
/// The maximum number of log messages that one search examines.
const SEARCHED_MAX: usize = 200_000;
const NANOS_PER_DAY: u64 = 86_400_000_000_000;

impl ColoniesState {
    pub(super) async fn add_log(&self, call: &SignedCall) -> HandlerResult {
        let process = self.resolve_id(call.message.text("processid"));
        let action = JobsAction::AddLog { process, message: call.message.text("message").to_owned() };
        self.propose(call.signer, action).await.map_err(|failure| {
            failure.into_error_with(|rejection| {
                let reason = match rejection {
                    JobsRejection::NoProcess => "Failed to add log, process is nil",
                    JobsRejection::NotRunning | JobsRejection::NotAssigned => {
                        "Failed to set output, process is not running"
                    }
                    JobsRejection::NotOwner => {
                        "Failed to add log, not allowed to add log, only the assigned Executor may att logs"
                    }
                    _ => return None,
                };
                Some(ColoniesError::new(500, reason))
            })
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn add_executor_log(&self, call: &SignedCall) -> HandlerResult {
        let (colony, executor) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        let message = call.message.text("message").to_owned();
        self.propose(call.signer, JobsAction::AddExecutorLog { colony, executor, message }).await.map_err(
            |failure| {
                failure.into_error_with(|rejection| match rejection {
                    JobsRejection::NotAnExecutor | JobsRejection::NotFound(_) => {
                        Some(ColoniesError::new(403, "Failed to add executor log, executor not found"))
                    }
                    JobsRejection::NotOwner => {
                        Some(ColoniesError::new(403, "Failed to add executor log, executor name mismatch"))
                    }
                    _ => None,
                })
            },
        )?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn logs(&self, call: &SignedCall) -> HandlerResult {
        let executor = call.message.name("executorname")?;
        let source = if executor.is_empty() {
            let missing = ColoniesError::new(500, "Failed to get logs, process does not exist");
            LogSource::Process(self.authorized_process(call, missing).await?.0)
        } else {
            self.read_index().await?;
            let (colony, _) = self.check_member(call.signer, &call.message.name("colonyname")?, true)?;
            let executor = self.find_object::<Executor>(colony, &executor);
            let executor = executor
                .ok_or_else(|| ColoniesError::new(500, "Failed to get logs, executor does not exist"))?;
            LogSource::Colony { colony, executor: Some(executor.number) }
        };
        let count = call.message.number("count")?;
        if count > LOGS_MAX {
            return Err(ColoniesError::new(403, format!("Count exceeds max log count ({LOGS_MAX})")));
        }
        let query = LogQuery {
            source,
            since: u64::try_from(call.message.number("since")?).unwrap_or(0),
            latest: call.message.flag("latest"),
        };
        let _pin = self.handle.store().pin();
        let (max, mut messages) = (usize::try_from(count).unwrap_or(0), Vec::new());
        self.scan(|tables, cursor| {
            jobs::visit_logs(tables, &query, cursor, |log| push_up_to(&mut messages, log, max))
        })
        .await;
        if query.latest {
            messages.reverse();
        }
        let mut rendered = Vec::with_capacity(messages.len());
        for log in messages {
            let message = self.load_text(log.message).await?;
            rendered.push(self.render_log(&log, message));
        }
        Ok(ResponsePayload::json(&rendered))
    }

    pub(super) fn render_log(&self, log: &jobs::LogMessage, message: String) -> objects::Log {
        let executor = jobs::get::<Executor>(&self.handle.store().read(), log.executor);
        let (name, colony) =
            executor.map(|executor| (executor.value.name, executor.value.colony)).unwrap_or_default();
        objects::Log {
            processid: log.process.map(|process| self.object_id(process)).unwrap_or_default(),
            colonyname: self.colony_name(colony).to_string(),
            executorname: name.to_string(),
            message,
            timestamp: log.time_ns,
        }
    }

    /// Returns a colony's newest log messages that contain a string.
    pub(super) async fn search_logs(&self, call: &SignedCall) -> HandlerResult {
        let name = call.message.name("colonyname")?;
        self.read_index().await?;
        let (colony, _) = self.check_member(call.signer, &name, true)?;
        let (count, days) = (call.message.number("count")?, call.message.number("days")?);
        if count > SEARCH_RESULTS_MAX {
            return Err(ColoniesError::bad_request(format!(
                "Count exceeds max log count ({SEARCH_RESULTS_MAX})"
            )));
        }
        if days > DAYS_MAX {
            return Err(ColoniesError::bad_request(format!("Count exceeds max day count ({DAYS_MAX})")));
        }
        let days = u64::try_from(days).unwrap_or(0);
        let query = LogQuery {
            source: LogSource::Colony { colony, executor: None },
            since: super::recurring::now_nanos().saturating_sub(days * NANOS_PER_DAY),
            latest: true,
        };
        let text = call.message.text("text");
        let _pin = self.handle.store().pin();
        let (max, mut rendered) = (usize::try_from(count).unwrap_or(0), Vec::new());
        let (mut cursor, mut searched) = (ScanCursor::default(), 0);
        while rendered.len() < max && searched < SEARCHED_MAX && !cursor.is_finished() {
            let mut page = Vec::new();
            jobs::visit_logs(&self.handle.store().read(), &query, &mut cursor, |log| {
                page.push(log);
                ControlFlow::Continue(())
            });
            searched += page.len();
            for log in page {
                let message = String::from_utf8_lossy(&self.load_uncounted(log.message).await?).into_owned();
                if message.contains(text) {
                    self.reserve_bytes(message.len() * COPIES_PER_BODY)?;
                    if push_up_to(&mut rendered, self.render_log(&log, message), max).is_break() {
                        break;
                    }
                }
            }
        }
        Ok(ResponsePayload::json(&rendered))
    }
}
