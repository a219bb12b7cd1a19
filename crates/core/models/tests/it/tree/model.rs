//! Checks random commands against the reference, with restarts, checkpoints, moved records and slices of all
//! sizes.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_ids::{Term, TreeIndex, WallTime};
use quorate_models::tree::{
    self, AuthChange, AuthRevision, Authorization, Command, Conditions, ImportedNode, NameStyle, NodeWrite,
    Path, Role, User,
};

use super::machine::{TreeMachine, assert_store_matches, read};

#[derive(Clone, Debug)]
enum TestAction {
    Command(Command),
    /// A conditional command whose conditions are taken from the node's current state, optionally with a
    /// wrong index.
    Conditional {
        path: Path,
        value: bool,
        index: bool,
        wrong_index: bool,
        delete: bool,
    },
    Time(u64),
    NextTerm,
    Checkpoint,
    Restart,
    Rewrite,
}

fn path() -> impl Strategy<Value = Path> {
    let name = prop::sample::select(vec!["a", "b", "c", "_h", "a!"]);
    prop::collection::vec(name, 0..4)
        .prop_map(|names| Path::clean(names.join("/").as_bytes()).expect("the path is valid"))
}

fn value() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        1 => Just(Bytes::new()),
        3 => "[xyz]{1,3}".prop_map(Bytes::from),
        1 => (1..4000usize).prop_map(|len| Bytes::from(vec![b'v'; len])),
    ]
}

fn write() -> impl Strategy<Value = NodeWrite> {
    let ttl = prop_oneof![4 => Just(None), 2 => (0..20u64).prop_map(Some), 1 => Just(Some(u64::MAX))];
    (path(), value(), prop::bool::weighted(0.2), ttl, prop::bool::weighted(0.1)).prop_map(
        |(path, value, dir, ttl_seconds, refresh)| {
            let value = if dir || refresh { Bytes::new() } else { value };
            NodeWrite { path, value, dir, ttl_seconds, refresh }
        },
    )
}

fn conditions() -> impl Strategy<Value = Conditions> {
    (prop::option::of(value()), prop::option::of((0..20u64).prop_map(TreeIndex)))
        .prop_map(|(value, index)| Conditions { value, index })
}

/// Generates imported nodes, of which some are consistent with each other and some are not.
fn imported() -> impl Strategy<Value = ImportedNode> {
    let expiration =
        prop::option::weighted(0.2, prop::sample::select(vec![1u64, 1_700_000_005_000_000_000, u64::MAX]));
    (path(), prop::option::of(value()), 0..9u64, 0..9u64, expiration).prop_map(
        |(path, value, created, later, expiration)| ImportedNode {
            path,
            value,
            created: TreeIndex(created),
            modified: TreeIndex((created + later).saturating_sub(u64::from(later == 8) * 9)),
            expiration: expiration.map(WallTime),
        },
    )
}

fn import() -> impl Strategy<Value = Command> {
    (prop::collection::vec(imported(), 0..6), any::<bool>()).prop_map(|(mut nodes, sorted)| {
        if sorted {
            nodes.sort_by(|left, right| left.path.cmp(&right.path));
            nodes.dedup_by(|left, right| left.path == right.path);
        }
        Command::Import { nodes }
    })
}

fn end_import() -> impl Strategy<Value = Command> {
    (0..30u64).prop_map(|index| Command::EndImport { index: TreeIndex(index) })
}

fn names(pattern: &'static str) -> impl Strategy<Value = Option<Vec<String>>> {
    prop::option::of(prop::collection::vec(pattern, 0..4))
}

fn auth_change() -> impl Strategy<Value = AuthChange> {
    let name = || "[a-c]{0,2}";
    let role = || {
        (name(), names("/[xy*]{0,2}"), names("/[xy*]{0,2}")).prop_map(|(name, read, write)| Role {
            name,
            read,
            write,
        })
    };
    prop_oneof![
        3 => (name(), "[.$]{0,4}", names("[a-c]{0,2}"))
            .prop_map(|(name, password, roles)| AuthChange::PutUser(User { name, password, roles })),
        1 => name().prop_map(AuthChange::RemoveUser),
        3 => role().prop_map(AuthChange::PutRole),
        1 => name().prop_map(AuthChange::RemoveRole),
        1 => prop::option::of(role()).prop_map(|role| AuthChange::Enable { role }),
        1 => Just(AuthChange::Disable),
    ]
}

/// Generates commands with an auth revision. Few match the current one, mostly the early ones.
fn with_auth_revision() -> impl Strategy<Value = Command> {
    let revision = || (0..4u64).prop_map(AuthRevision);
    prop_oneof![
        (revision(), auth_change())
            .prop_map(|(auth_revision, change)| Command::ChangeAuth { auth_revision, change }),
        (revision(), prop::option::of("[a-c]{1,2}"), write()).prop_map(|(revision, user, write)| {
            let command = Box::new(Command::Set(write));
            Command::Authorized { authorization: Authorization { revision, user }, command }
        }),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    let style = prop::sample::select(vec![NameStyle::Plain, NameStyle::Padded]);
    prop_oneof![
        6 => write().prop_map(Command::Set),
        3 => write().prop_map(Command::Create),
        3 => (write(), style).prop_map(|(write, style)| Command::CreateInOrder { write, style }),
        3 => write().prop_map(Command::Update),
        1 => (write(), conditions())
            .prop_map(|(write, conditions)| Command::CompareAndSwap { write, conditions }),
        1 => (path(), conditions())
            .prop_map(|(path, conditions)| Command::CompareAndDelete { path, conditions }),
        3 => (path(), any::<bool>(), any::<bool>())
            .prop_map(|(path, dir, recursive)| Command::Delete { path, dir, recursive }),
        2 => (1..4u64, 1..5u32)
            .prop_map(|(term, nodes_max)| Command::Expire { term: Term(term), nodes_max }),
        1 => (0..9u64).prop_map(|index| Command::SetInitialIndex { index: TreeIndex(index) }),
        1 => (0..12u64).prop_map(|events| Command::SetHistoryWindow { events }),
        1 => import(),
        1 => end_import(),
        4 => with_auth_revision(),
    ]
}

fn action() -> impl Strategy<Value = TestAction> {
    prop_oneof![
        20 => command().prop_map(TestAction::Command),
        3 => (path(), any::<bool>(), any::<bool>(), any::<bool>(), any::<bool>()).prop_map(
            |(path, value, index, wrong_index, delete)| TestAction::Conditional { path, value, index, wrong_index, delete }
        ),
        3 => (0..8u64).prop_map(TestAction::Time),
        1 => Just(TestAction::NextTerm),
        2 => Just(TestAction::Checkpoint),
        1 => Just(TestAction::Restart),
        1 => Just(TestAction::Rewrite),
    ]
}

/// Builds a compare-and-swap or compare-and-delete from the node's current value and index.
fn conditional_command(machine: &TreeMachine, action: &TestAction) -> Option<Command> {
    let TestAction::Conditional { path, value, index, wrong_index, delete } = action else { return None };
    let (node, _) = machine.reference.get(path, false).ok()?;
    let tree::Value::Inline(actual) = node.value else { return None };
    let index_error = u64::from(*wrong_index);
    let conditions = Conditions {
        value: value.then_some(actual),
        index: index.then_some(TreeIndex(node.modified.0 + index_error)),
    };
    Some(if *delete {
        Command::CompareAndDelete { path: path.clone(), conditions }
    } else {
        let write = NodeWrite::file(path.clone(), Bytes::from_static(b"swapped"));
        Command::CompareAndSwap { write, conditions }
    })
}

fn check(actions: Vec<TestAction>, records_per_slice: usize, restarts: bool) {
    let mut machine = TreeMachine::new();
    machine.records_per_slice = records_per_slice;
    machine.restarts = restarts;
    for action in actions {
        match &action {
            TestAction::Command(command) => {
                let expires = matches!(command, Command::Expire { .. } | Command::EndImport { .. });
                machine.apply_with(command, &mut |store, reference| {
                    // Every change is complete after its first slice, except for the expiry of several nodes.
                    if !expires && !matches!(command, Command::SetHistoryWindow { .. }) {
                        let (_, _, descendants) = read(store, &Path::root(), true).expect("the root exists");
                        let (_, expected) = reference.get(&Path::root(), true).expect("the root exists");
                        assert_eq!(
                            descendants, expected,
                            "a reader between slices must see the complete change"
                        );
                    }
                });
            }
            TestAction::Conditional { .. } => {
                if let Some(command) = conditional_command(&machine, &action) {
                    machine.apply(&command);
                }
            }
            TestAction::Time(seconds) => machine.seconds += seconds,
            TestAction::NextTerm => machine.term += 1,
            TestAction::Checkpoint => machine.checkpoint(),
            TestAction::Restart => {
                machine.checkpoint();
                machine.restart();
            }
            TestAction::Rewrite => machine.rewrite(),
        }
        assert_store_matches(&machine.store, &machine.reference);
    }
    machine.assert_matches_reference();
    let events: Vec<_> = machine.events.iter().map(|event| event.index.0).collect();
    let expected: Vec<_> = machine.reference.events.keys().copied().collect();
    assert_eq!(events, expected, "each change is published once, in order");
    let deadline = machine.tree.next_deadline().map(|deadline| deadline.0);
    assert_eq!(deadline, machine.reference.next_deadline());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 192, ..ProptestConfig::default() })]

    #[test]
    fn random_commands_agree_with_the_reference(
        actions in prop::collection::vec(action(), 1..60), records_per_slice in 1..6usize, restarts in any::<bool>()
    ) {
        check(actions, records_per_slice, restarts);
    }

    #[test]
    fn commands_after_an_import_agree_with_the_reference(
        imports in prop::collection::vec(import(), 1..8), index in 10..40u64,
        actions in prop::collection::vec(action(), 1..30), records_per_slice in 1..6usize, restarts in any::<bool>()
    ) {
        let end = Command::EndImport { index: TreeIndex(index) };
        let before = imports.into_iter().chain([end]).map(TestAction::Command);
        check(before.chain(actions).collect(), records_per_slice, restarts);
    }

    #[test]
    fn random_bytes_never_panic_the_decoder(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let bytes = Bytes::from(bytes);
        if let Ok(command) = tree::decode(&bytes) {
            prop_assert_eq!(tree::decode(&tree::encode(&command)), Ok(command));
        }
    }

    #[test]
    fn corrupt_command_never_panics_the_decoder(
        command in command(), cut in any::<prop::sample::Index>(), flip in any::<prop::sample::Index>(), bit in 0..8u8
    ) {
        let encoded = tree::encode(&command);
        prop_assert_eq!(tree::decode(&encoded), Ok(command));
        let short = encoded.slice(..cut.index(encoded.len()));
        prop_assert!(tree::decode(&short).is_err(), "a truncated command must not decode");
        let mut flipped = encoded.to_vec();
        flipped[flip.index(encoded.len())] ^= 1 << bit;
        if let Ok(command) = tree::decode(&Bytes::from(flipped)) {
            prop_assert_eq!(tree::decode(&tree::encode(&command)), Ok(command));
        }
    }
}
