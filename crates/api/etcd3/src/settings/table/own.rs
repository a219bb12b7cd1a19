//! Flags that only Quorate has.

use crate::settings::Flag;
use crate::settings::Group::Quorate;
use crate::settings::Kind::{Bool, Text, Uint};

pub(super) const FLAGS: &[Flag] = &[
    Quorate.flag("console", Text, "", quorate_server::settings::CONSOLE_HELP),
    Quorate.flag(
        "give-up-data",
        Bool,
        "false",
        "The operator's word that this member's damaged log and store may be given up: it returns as a \
         new incarnation, which the cluster has to add again.",
    ),
    Quorate.flag(
        "promote-learners",
        Bool,
        "false",
        "While this member leads, learners become voters by themselves once they have caught up.",
    ),
    Quorate.flag(
        "v2-history-window",
        Uint,
        "0",
        "With --enable-v2: events that the cluster keeps for watchers that begin in the past; 0 leaves \
         it as it is, 1000 in a new cluster.",
    ),
    Quorate.flag(
        "snet-config",
        Text,
        "",
        "Runs the member that an snet-daemon's configuration file describes \
         (payment_channel_storage_server), with its SNET_ variables. It takes no other flag but \
         --console.",
    ),
];
