//! Tests of the store role, with requests as data shards send them.

mod beside;

use std::{path::Path, sync::Arc};

use beside::StoreClient;
use queen_contracts::{
    Control, ControlAsk, Grant, Switch,
    queries::{
        AnyWrite, Query,
        writes::{Declare, Undeclare},
    },
    store::{Declaration, StoreAnswer, StoreAsk, StoreEvent},
};
use queen_ids::{QueueKey, TenantId};
use queen_store::DatabaseConfig;

/// Runs `test` beside the store in `dir`, and returns the declarations that this contained at first.
fn with_store<F: Future<Output = ()> + 'static>(
    dir: &Path,
    test: impl FnOnce(StoreClient) -> F + Send + 'static,
) -> Vec<Declaration> {
    let on_event = Box::new(|event| {
        assert!(
            matches!(
                event,
                StoreEvent::Connected
                    | StoreEvent::Disk(_)
                    | StoreEvent::Spool(_)
                    | StoreEvent::HasQueue(_)
                    | StoreEvent::Replicated(_)
            ),
            "{event:?}"
        )
    });
    beside::run_with_store(beside::config(DatabaseConfig::Sqlite), dir, on_event, test)
        .expect("SQLite is always available")
}

fn key(number: u64) -> QueueKey {
    QueueKey { tenant: TenantId::DEFAULT, queue: format!("queue-{number}") }
}

fn declare(number: u64) -> StoreAsk {
    let declaration = Declaration {
        key: key(number),
        options_json: Some("{\"maxLength\":5}".into()),
        updated_at_ms: 0,
        origin: String::new(),
    };
    AnyWrite::from(Declare { declaration, is_amendment: false }).into()
}

fn output_of<Q: Query>(answer: StoreAnswer) -> Q::Output {
    match answer {
        StoreAnswer::Queried(result, _) => result.expect("it succeeds").take::<Q>(),
        other => panic!("{other:?}"),
    }
}

fn control(ask: ControlAsk) -> StoreAsk {
    StoreAsk::Control(Box::new(ask))
}

fn watch(seen: u64) -> StoreAsk {
    StoreAsk::WatchControl { seen }
}

fn control_of(answer: StoreAnswer) -> (Arc<Control>, u64, bool) {
    match answer {
        StoreAnswer::Control { control, version, changed } => (control, version, changed),
        other => panic!("{other:?}"),
    }
}

const TENANT: TenantId = TenantId([7; 16]);
const GRANT: Grant = Grant { enabled: true, max_bytes: Some(7), max_queues: None, max_msgs_per_sec: Some(0) };

#[test]
fn concurrent_declarations_are_each_answered_and_survive_a_restart() {
    const QUEUES: u64 = 900;
    let dir = tempfile::tempdir().unwrap();
    let declarations = with_store(dir.path(), |store| async move {
        let asked: Vec<_> = (0..QUEUES).map(|number| store.ask(declare(number))).collect();
        for asked in asked {
            assert!(output_of::<Declare>(asked.await).updated_at_ms > 0);
        }
        let removed = store.ask(AnyWrite::from(Undeclare { key: key(7) }).into()).await;
        assert!(output_of::<Undeclare>(removed).0, "it was declared");
    });
    assert!(declarations.is_empty());

    let declarations = with_store(dir.path(), |_| async {});
    assert_eq!(declarations.len() as u64, QUEUES - 1);
    assert!(declarations.iter().all(|declared| declared.key != key(7)));
}

#[test]
fn a_declaration_is_stored_even_if_nobody_waits_for_the_answer() {
    let dir = tempfile::tempdir().unwrap();
    with_store(dir.path(), |store| async move {
        drop(store.ask(declare(1)));
        // Requests on a lane are handled in order: once this declaration is stored, so is the first.
        let answer = store.ask(declare(2)).await;
        assert!(output_of::<Declare>(answer).updated_at_ms > 0);
    });
    let declarations = with_store(dir.path(), |_| async {});
    assert_eq!(declarations.len(), 2);
}

#[test]
fn all_watchers_are_notified_of_a_write() {
    let dir = tempfile::tempdir().unwrap();
    with_store(dir.path(), |store| async move {
        // The state was read at boot, so a shard that has no version yet gets an answer at once.
        let (first, version, _) = control_of(store.ask_parked(watch(0)).await);
        assert_eq!((&*first, version), (&Control::default(), 1));
        let watching = [store.ask_parked(watch(version)), store.ask_parked(watch(version))];
        let (switched, version, changed) =
            control_of(store.ask(control(ControlAsk::Set(Switch::Ephemeral, false))).await);
        assert_eq!((switched.ephemeral_enabled, version, changed), (false, 2, true));
        for watching in watching {
            assert_eq!(control_of(watching.await), (Arc::clone(&switched), 2, false));
        }
    });
    // The change survives a restart.
    with_store(dir.path(), |store| async move {
        let (kept, version, _) = control_of(store.ask_parked(watch(0)).await);
        assert_eq!((kept.ephemeral_enabled, version), (false, 1));
    });
}

#[test]
fn a_write_without_effect_notifies_nobody() {
    let dir = tempfile::tempdir().unwrap();
    with_store(dir.path(), |store| async move {
        let watching = store.ask_parked(watch(1));
        for ask in [ControlAsk::Set(Switch::Ephemeral, true), ControlAsk::RemoveGrant(TENANT), ControlAsk::Load] {
            assert_eq!(control_of(store.ask(control(ask)).await), (Arc::default(), 1, false));
        }
        let (granted, ..) = control_of(store.ask(control(ControlAsk::PutGrant(TENANT, GRANT))).await);
        assert_eq!(granted.grants[&TENANT], GRANT);
        assert_eq!(control_of(watching.await), (granted, 2, false));
    });
}

#[test]
fn concurrent_writes_run_in_order() {
    let dir = tempfile::tempdir().unwrap();
    with_store(dir.path(), |store| async move {
        let grant = |most| Grant { max_bytes: Some(most), ..GRANT };
        let mut asked = Vec::new();
        for most in 0..50 {
            asked.push(store.ask(control(ControlAsk::PutGrant(TENANT, grant(most)))));
            asked.push(store.ask(control(ControlAsk::Load)));
        }
        for (at, asked) in (0..).zip(asked) {
            let (seen, version, changed) = control_of(asked.await);
            let most = at / 2;
            assert_eq!((seen.grants[&TENANT], version, changed), (grant(most), most + 2, at % 2 == 0));
        }
    });
}

#[test]
fn a_dropped_watch_is_closed_and_the_others_continue() {
    let dir = tempfile::tempdir().unwrap();
    with_store(dir.path(), |store| async move {
        let (dropped, stays) = (store.ask_parked(watch(1)), store.ask_parked(watch(1)));
        assert_eq!(store.unanswered(), 2);
        drop(dropped);
        // This request comes after the cancellation on the lane, and its answer after that of the watch.
        control_of(store.ask(control(ControlAsk::Load)).await);
        assert_eq!(store.unanswered(), 1);
        control_of(store.ask(control(ControlAsk::Set(Switch::Ephemeral, false))).await);
        assert_eq!(control_of(stays.await).1, 2);
        assert_eq!(store.unanswered(), 0);
    });
}
