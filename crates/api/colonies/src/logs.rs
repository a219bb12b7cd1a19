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
use super::search_pattern::SearchPattern;

const LOGS_MAX: usize = 500;
const SEARCH_RESULTS_MAX: usize = 100;
const DAYS_MAX: i64 = 30;
/// The amount of text after which a search lets other requests use its thread.
const SEARCH_STEP_BYTES: usize = 256 << 10;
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
                let status = if *rejection == JobsRejection::NoProcess { 500 } else { 403 };
                Some(ColoniesError::new(status, reason))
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
        let (colony, source) = if executor.is_empty() {
            let missing = ColoniesError::new(500, "Failed to get logs, process does not exist");
            let (number, process) = self.authorized_process(call, missing).await?;
            (process.colony, LogSource::Process(number))
        } else {
            self.read_index().await?;
            let (colony, _) = self.check_member(call.signer, &call.message.name("colonyname")?, true)?;
            let executor = self.find_object::<Executor>(colony, &executor);
            let executor = executor
                .ok_or_else(|| ColoniesError::new(500, "Failed to get logs, executor does not exist"))?;
            (colony, LogSource::Colony { colony, executor: Some(executor.number) })
        };
        let count = call.message.count()?;
        if count > LOGS_MAX {
            return Err(ColoniesError::new(403, format!("Count exceeds max log count ({LOGS_MAX})")));
        }
        let latest = call.message.flag("latest");
        let since = if latest { 0 } else { u64::try_from(call.message.number("since")?).unwrap_or(0) };
        let query = LogQuery { source, since, latest };
        let _pin = self.handle.store().pin();
        let mut messages = Vec::new();
        self.scan(|tables, cursor| {
            jobs::visit_logs(tables, &query, cursor, |log| push_up_to(&mut messages, log, count))
        })
        .await;
        if query.latest {
            messages.reverse();
        }
        let mut rendered = Vec::with_capacity(messages.len());
        for log in messages {
            let message = self.load_text(log.message).await?;
            rendered.push(self.render_log(colony, &log, message));
        }
        Ok(ResponsePayload::json(&rendered))
    }

    pub(super) fn render_log(
        &self,
        colony: jobs::ObjectNumber,
        log: &jobs::LogMessage,
        message: String,
    ) -> objects::Log {
        let executor = jobs::get::<Executor>(&self.handle.store().read(), log.executor);
        let name = executor.map(|executor| executor.value.name).unwrap_or_default();
        objects::Log {
            processid: log.process.map(|process| self.object_id(process)).unwrap_or_default(),
            colonyname: self.colony_name(colony).to_string(),
            executorname: name.to_string(),
            message,
            timestamp: log.time_ns,
        }
    }

    /// Returns a colony's oldest log messages of the last days that contain a pattern.
    pub(super) async fn search_logs(&self, call: &SignedCall) -> HandlerResult {
        let name = call.message.name("colonyname")?;
        self.read_index().await?;
        let (colony, _) = self.check_member(call.signer, &name, true)?;
        let (count, days) = (call.message.count()?, call.message.number("days")?);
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
            latest: false,
        };
        let pattern = SearchPattern::parse(call.message.text("text"))?;
        let _pin = self.handle.store().pin();
        let (mut rendered, mut cursor) = (Vec::new(), ScanCursor::default());
        let mut searched_bytes = 0;
        while rendered.len() < count && !cursor.is_finished() {
            let mut page = Vec::new();
            jobs::visit_logs(&self.handle.store().read(), &query, &mut cursor, |log| {
                page.push(log);
                ControlFlow::Continue(())
            });

            for log in page {
                let message =
                    String::from_utf8_lossy(&self.load_temporarily(log.message).await?).into_owned();
                searched_bytes += message.len();
                if searched_bytes >= SEARCH_STEP_BYTES {
                    searched_bytes = 0;
                    tokio::task::yield_now().await;
                }
                if pattern.is_in(&message) {
                    self.reserve_bytes(message.len() * COPIES_PER_BODY)?;
                    if push_up_to(&mut rendered, self.render_log(colony, &log, message), count).is_break() {
                        break;
                    }
                }
            }
        }
        Ok(ResponsePayload::json(&rendered))
    }
}
