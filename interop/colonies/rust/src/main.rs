//! Tests Colonies servers with the `colonyos` crate, spreading the calls over the servers.
//!
//! Usage: `interop-colonies HOST:PORT,... SERVER_KEY`

use colonyos::core::{
    Attribute, Blueprint, BlueprintDefinition, Colony, Executor, FAILED, Function, FunctionSpec, Log,
    SUCCESS, WorkflowSpec,
};
use colonyos::crypto::{gen_id, gen_prvkey};

const COLONY: &str = "rust";

macro_rules! rpc {
    ($call:ident($($argument:expr),*)) => {{
        let servers = std::env::args().nth(1).expect("the first argument is the server list");
        let server = servers.split(',').cycle().nth(line!() as usize).expect("the server list is not empty");
        colonyos::set_server_url(&format!("http://{server}/api"));
        colonyos::$call($($argument),*).await.expect(stringify!($call))
    }};
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (server, owner, key) =
        (std::env::args().nth(2).expect("the second argument is the server key"), gen_prvkey(), gen_prvkey());
    rpc!(add_colony(&Colony::new(&gen_id(&owner), COLONY), &server));
    rpc!(add_executor(&Executor::new("e", &gen_id(&key), "rust", COLONY), &owner));
    rpc!(approve_executor(COLONY, "e", &owner));
    let function = Function {
        executorname: "e".into(),
        colonyname: COLONY.into(),
        funcname: "f".into(),
        functionid: String::new(),
        executortype: "rust".into(),
        counter: 0,
        minwaittime: 0.0,
        maxwaittime: 0.0,
        minexectime: 0.0,
        maxexectime: 0.0,
        avgwaittime: 0.0,
        avgexectime: 0.0,
    };
    rpc!(add_function(&function, &key));
    workflow(&key).await;
    assert_eq!(rpc!(get_functions_by_executor(COLONY, "e", &key))[0].counter, 1);
    blueprint(&owner, &key).await;
    rpc!(remove_colony(COLONY, &server));
}

async fn workflow(key: &str) {
    let mut first = FunctionSpec { nodename: "a".into(), ..FunctionSpec::new("f", "rust", COLONY) };
    let mut second = FunctionSpec { nodename: "b".into(), ..first.clone() };
    first.channels.push("chat".into());
    second.conditions.dependencies.push("a".into());
    let graph = rpc!(submit_workflow(
        &WorkflowSpec { colonyname: COLONY.into(), functionspecs: vec![first, second] },
        key
    ));
    let process = rpc!(assign(COLONY, 10, key));
    let id = &process.processid;
    rpc!(add_attr(&Attribute::new(COLONY, id, "pages", "7"), key));
    let log = Log {
        processid: id.clone(),
        colonyname: COLONY.into(),
        executorname: "e".into(),
        message: "under way".into(),
        timestamp: 0,
    };
    rpc!(add_log(&log, key));
    assert_eq!(rpc!(get_logs(COLONY, id, "", 10, 0, key))[0].message, log.message);
    rpc!(channel_append(id, "chat", 1, "hello", "data", 0, key));
    assert_eq!(rpc!(channel_read(id, "chat", 0, 10, key))[0].payload_as_string(), "hello");
    assert_eq!(rpc!(subscribe_channel(id, "chat", 0, 10, key, |_| false)).len(), 1);
    rpc!(set_output(id, vec!["from a".into()], key));
    rpc!(close(id, key));
    rpc!(subscribe_process(&process, SUCCESS, 10, key));
    let process = rpc!(assign(COLONY, 10, key));
    assert_eq!(process.input, ["from a"]);
    rpc!(fail(&process.processid, key));
    assert_eq!(rpc!(get_processgraph(&graph.processgraphid, key)).state, FAILED);
    assert_eq!(rpc!(get_statistics(COLONY, key)).failedprocesses, 1);
}

async fn blueprint(owner: &str, key: &str) {
    let mut lamps = BlueprintDefinition::default();
    (lamps.metadata.name, lamps.metadata.colonyname) = ("lamp".into(), COLONY.into());
    lamps.spec.names.kind = "Lamp".into();
    (lamps.spec.handler.executor_type, lamps.spec.handler.function_name) =
        ("rust".into(), "reconcile".into());
    rpc!(add_blueprint_definition(&lamps, owner));
    rpc!(add_blueprint(
        &Blueprint { kind: "Lamp".into(), metadata: lamps.metadata, ..Blueprint::default() },
        key
    ));
    assert_eq!(rpc!(assign(COLONY, 10, key)).spec.kwargs["blueprintName"], "lamp");
    rpc!(update_blueprint_status(COLONY, "lamp", [("isLit".into(), true.into())].into(), key));
    assert_eq!(rpc!(get_blueprint(COLONY, "lamp", key)).status["isLit"], true);
}
