//! The port of the console, which any server may have.
//!
//! Invariant: it is no way around the other ports. It shows their faces alone, has their TLS, and is not listened on where one
//! of them can't be reached.

use std::sync::Arc;

use quorate_member::{ListenAddress, RunningMember};
use quorate_net::listener::{Faces, ListenConfig, ListenPort};
use quorate_server::console::ConsoleAddress;
use quorate_server::plan::Plan;
use quorate_server::server::{Shows, StartError};

use crate::{Console, Hosts};

/// Connections that it may have when clients fill the member.
const RESERVE: usize = 32;

struct WithConsole {
    others: Box<dyn Shows>,
    /// What the other ports show.
    shown: Vec<Faces>,
    own: Faces,
    hosts: Hosts,
}

impl Shows for WithConsole {
    fn show(&self, member: &RunningMember) -> Result<(), StartError> {
        self.others.show(member)?;
        let faces = self.shown.iter().flat_map(Faces::current).collect();
        self.own.replace(vec![Arc::new(Console::new(member.handle(), self.hosts.clone(), faces))]);
        Ok(())
    }
}

/// Adds the console's port as the last one, if there is to be one.
pub fn add(plan: &Plan, listen: &mut ListenConfig, others: Box<dyn Shows>) -> Box<dyn Shows> {
    let Some(ConsoleAddress { addr, host }) = plan.console.clone() else { return others };
    // Those for etcd's clients come first: they may demand certificates where another does not.
    let tls = listen.ports.iter().find_map(|port| port.tls.clone());
    let names = plan.config.clients.web.hosts.iter().cloned().chain([host]);
    let hosts = if tls.is_some() { Hosts::Certified } else { Hosts::Named(names.collect()) };
    let (shown, own) = (listen.ports.iter().map(|port| port.faces.clone()).collect(), Faces::default());
    listen.ports.push(ListenPort {
        tls,
        reserve: RESERVE,
        ..ListenPort::plain(ListenAddress::Tcp(addr), own.clone())
    });
    Box::new(WithConsole { others, shown, own, hosts })
}
