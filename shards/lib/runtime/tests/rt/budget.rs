//! The budget, bulk tasks and sliced work.

use std::{
    cell::RefCell,
    future::poll_fn,
    rc::Rc,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    thread,
    time::Duration,
};

use queen_coop::{self as coop, BUDGET_UNITS};
use queen_runtime::{self as rt, Executor, ExecutorError, Task, spawn_local, yield_now};

use super::{OPTIONS, cases::run};

/// Records its tenant for each of its slices, which take as long as a budget does.
#[cfg(not(feature = "glommio"))]
fn bulk_task(tenant: u64, slices: usize, log: &Rc<RefCell<Vec<u64>>>) -> Task<()> {
    let log = Rc::clone(log);
    spawn_local(async move {
        rt::set_tenant(tenant);
        for _ in 0..slices {
            coop::spend(BUDGET_UNITS);
            rt::yield_if_spent().await;
            log.borrow_mut().push(tenant);
            compute(Duration::from_micros(200));
        }
    })
}

fn compute(time: Duration) {
    let until = rt::cpu_time() + time;
    while rt::cpu_time() < until {}
}

async fn join(tasks: impl IntoIterator<Item = Task<()>>) {
    for task in Vec::from_iter(tasks) {
        task.await;
    }
}

#[test]
#[cfg(not(feature = "glommio"))]
fn a_small_task_waits_for_no_more_slices_beside_fifty_bulk_tasks_than_beside_one() {
    for count in [1, 50] {
        run(move || async move {
            let log = Rc::default();
            let tasks = Vec::from_iter((0..count).map(|_| bulk_task(1, 4, &log)));
            yield_now().await;
            spawn_local(async {}).await;
            // A thread that has lost its core lets bulk tasks catch up, so the best of some tries counts.
            let mut fewest_slices = usize::MAX;
            for _ in 0..3 {
                let before = log.borrow().len();
                spawn_local(async {}).await;
                fewest_slices = fewest_slices.min(log.borrow().len() - before);
            }
            assert_eq!(fewest_slices, 0);
            join(tasks).await;
            assert_eq!(log.borrow().len(), 4 * count);
        });
    }
}

#[test]
#[cfg(not(feature = "glommio"))]
fn tenants_take_turns_however_many_tasks_they_have_and_small_tasks_starve_none() {
    run(|| async {
        let log = Rc::default();
        let _always_ready = spawn_local(async {
            loop {
                yield_now().await;
            }
        });
        join((0..10).map(|_| bulk_task(1, 1, &log)).chain([bulk_task(2, 10, &log)])).await;
        assert_eq!(*log.borrow(), [1, 2].repeat(10));
    });
}

#[test]
fn a_loop_that_does_not_yield_is_a_stall_under_its_name_and_a_lost_core_is_none() {
    run(|| async {
        let task = |name, work: fn()| {
            spawn_local(async move {
                rt::name_task(name);
                work();
            })
        };
        task("off its core", || thread::sleep(Duration::from_millis(10))).await;
        let greedy = || {
            coop::spend(6_000);
            compute(Duration::from_millis(6));
        };
        task("greedy", greedy).await;
        let stalls = |name| rt::long_polls().find(|polls| polls.task == name).map(|polls| polls.stalls.load(Relaxed));
        assert_eq!((stalls("greedy"), stalls("off its core").unwrap_or(0)), (Some(1), 0));
        assert!(rt::long_polls().any(|polls| polls.task == "greedy" && polls.largest_units.load(Relaxed) == 6_000));
        assert!(rt::stalls_here().1 >= 6_000);
    });
}

#[test]
fn sliced_work_of_a_tenant_runs_in_order_and_beside_that_of_others() {
    run(|| async {
        let log = Arc::new(Mutex::new(String::new()));
        let task = |(tenant, letter)| {
            let log = Arc::clone(&log);
            spawn_local(async move {
                rt::set_tenant(tenant);
                let step = |_| {
                    log.lock().unwrap().push(letter);
                    coop::spend(BUDGET_UNITS);
                };
                rt::sliced(usize::MAX, || (0..3).for_each(step)).await;
            })
        };
        join([(1, 'a'), (1, 'b'), (2, 'x')].map(task)).await;
        assert_eq!(*log.lock().unwrap(), "axaxaxbbb");
    });
}

#[test]
fn cancelled_work_drops_what_it_holds_and_makes_way_for_the_next() {
    run(|| async {
        let held = Arc::new(());
        let weak = Arc::downgrade(&held);
        let endless = spawn_local(rt::sliced(usize::MAX, move || {
            let _held = weak.upgrade();
            coop::drop_all(0_u64..);
        }));
        while Arc::strong_count(&held) == 1 {
            yield_now().await;
        }
        let next = spawn_local(rt::sliced(usize::MAX, || 7));
        yield_now().await;
        endless.cancel().await;
        assert_eq!((next.await, Arc::strong_count(&held)), (7, 1));
    });
}

#[test]
fn work_in_parts_does_not_pause_with_a_borrow() {
    run(|| async {
        let shared = Rc::new(RefCell::new(0));
        let counter = Rc::clone(&shared);
        let _other = spawn_local(poll_fn::<(), _>(move |cx| {
            *counter.borrow_mut() += 1;
            cx.waker().wake_by_ref();
            std::task::Poll::Pending
        }));
        let work = || {
            let before = shared.replace_with(|count| {
                coop::drop_all(0..10 * BUDGET_UNITS);
                *count
            });
            // The executor runs slices that take no time in a row.
            let slice = |_| {
                compute(Duration::from_micros(200));
                coop::spend(BUDGET_UNITS);
            };
            (0..1000).take_while(|_| *shared.borrow() == before).for_each(|n| coop::pausable(|| slice(n)));
            assert!(*shared.borrow() > before);
        };
        rt::sliced_in_parts(usize::MAX, work).await;
    });
}

#[test]
fn a_panic_in_sliced_work_is_the_executors() {
    let handle = Executor::spawn("panics", OPTIONS, || rt::sliced(usize::MAX, || panic!("on purpose"))).unwrap();
    assert!(matches!(handle.join(), Err(ExecutorError::Panicked)));
}
