//! Alarms, and defragmentation, which is not needed here.

use clap::{Args, Subcommand};
use quorate::client::{Alarm as Kind, AlarmMember, AlarmResponse, Client};
use serde_json::json;

use super::endpoint::All;
use super::json;
use super::printer::{Output, Printer};

#[derive(Debug, Subcommand)]
pub enum Alarm {
    /// The alarms that are on.
    List,
    /// Turn all alarms off. What raised them raises them again, if it has not been mended.
    Disarm,
}

/// etcd's numbers of alarms.
const NO_SPACE: i32 = 1;
const CORRUPT: i32 = 2;

pub fn alarm_name(alarm: &AlarmMember) -> &'static str {
    match alarm.alarm {
        NO_SPACE => "NOSPACE",
        CORRUPT => "CORRUPT",
        _ => "UNKNOWN",
    }
}

impl Alarm {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let mut answer = client.alarm_list().await?;
        if matches!(self, Self::Disarm) {
            let mut disarmed = Vec::new();
            for alarm in std::mem::take(&mut answer.alarms) {
                let kind = match alarm.alarm {
                    NO_SPACE => Kind::NoSpace,
                    CORRUPT => Kind::Corrupt,
                    other => anyhow::bail!("alarm {other} of member {:x} is not known here", alarm.member_id),
                };
                let one = client.alarm_disarm(alarm.member_id, kind).await?;
                disarmed.extend(one.alarms);
                answer.header = one.header;
            }
            answer.alarms = disarmed;
        }
        print(&answer, out)
    }
}

fn print(answer: &AlarmResponse, out: &mut Printer) -> anyhow::Result<()> {
    let alarms = &answer.alarms;
    match out.output() {
        Output::Json => {
            let all = alarms.iter().map(|alarm| json!({ "memberID": alarm.member_id, "alarm": alarm.alarm }));
            out.json(&json::with_header(answer.header.as_ref()).some("alarms", all.collect::<Vec<_>>()).end())
        }
        Output::Fields => out.fields(|fields| fields.alarms(answer.header.as_ref(), alarms)),
        Output::Table => {
            let cells =
                |alarm: &AlarmMember| [format!("{:x}", alarm.member_id), alarm_name(alarm).to_owned()];
            out.rows(["MEMBER", "ALARM"], alarms.iter().map(cells))
        }
        Output::Simple => alarms.iter().try_for_each(|alarm| {
            out.line(format!("memberID:{} alarm:{}", alarm.member_id, alarm_name(alarm)))
        }),
    }
}

/// Ask members to defragment; Quorate's have no need to.
///
/// A member of Quorate gives space back by itself, while it serves: it answers at once and does nothing.
#[derive(Debug, Args)]
pub struct Defrag {
    #[command(flatten)]
    all: All,
}

impl Defrag {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let print = |found: &[(String, ())]| {
            found.iter().try_for_each(|(at, ())| {
                out.either(format!("Finished defragmenting etcd member[{at}]"), &json!({ "Endpoint": at }))
            })
        };
        let what = |at: &str| format!("defragment etcd member[{at}]");
        self.all.show(client, what, async |at| client.defragment(at).await, print).await?;
        eprintln!("(A member of Quorate gives space back by itself: there was nothing to do there.)");
        Ok(())
    }
}
