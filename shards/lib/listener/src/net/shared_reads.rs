//! Lets clients that ask for the same long list at the same time share one read of the store.
//!
//! Nothing is cached, and nobody joins a read that has begun: it may miss what the client has just written. Those who come
//! during a read share the next one. So a list has one read at a time, and a client waits for two at most.

use std::{cell::RefCell, mem, rc::Rc};

use futures_channel::oneshot::{self, Receiver, Sender};
use queen_runtime as rt;

const LOG_TARGET: &str = "queen_data::net::shared_reads";

/// The most lists that are shared at a time.
const LISTS_MAX: usize = 64;

/// The lists that are being read, each with the clients that wait for its next read.
pub struct SharedReads<K, V>(Rc<RefCell<Vec<Waiting<K, V>>>>);

struct Waiting<K, V> {
    list: K,
    clients: Vec<Sender<V>>,
}

impl<K, V> Default for SharedReads<K, V> {
    fn default() -> Self {
        Self(Rc::default())
    }
}

impl<K: Clone + PartialEq + 'static, V: Clone + 'static> SharedReads<K, V> {
    /// The result of a read that begins after this call. `None` if too many other lists are being read: the caller then
    /// reads for itself.
    pub fn join<F>(&self, list: &K, read: impl Fn(K) -> F + 'static) -> Option<Receiver<V>>
    where
        F: Future<Output = V> + 'static,
    {
        let (mut lists, (client, result)) = (self.0.borrow_mut(), oneshot::channel());
        if let Some(waiting) = lists.iter_mut().find(|waiting| waiting.list == *list) {
            // While the store does not answer, those who have given up must not pile up.
            if waiting.clients.len() == waiting.clients.capacity() {
                waiting.clients.retain(|client| !client.is_canceled());
            }
            waiting.clients.push(client);
        } else if lists.len() < LISTS_MAX {
            lists.push(Waiting { list: list.clone(), clients: vec![client] });
            rt::spawn_local(Self(Rc::clone(&self.0)).serve(list.clone(), read)).detach();
        } else {
            return None;
        }
        Some(result)
    }

    /// Reads a list: together with others if [`join`](Self::join) allows that, and otherwise alone.
    pub async fn read<F: Future<Output = V> + 'static>(&self, list: K, read: impl Fn(K) -> F + Clone + 'static) -> V {
        match self.join(&list, read.clone()) {
            Some(result) => result.await.expect("its task runs as long as the shard"),
            None => read(list).await,
        }
    }

    /// Reads a list again and again, until nobody waits for it.
    async fn serve<F: Future<Output = V>>(self, list: K, read: impl Fn(K) -> F) {
        while let Some(clients) = self.take_clients(&list) {
            tracing::debug!(target: LOG_TARGET, clients = clients.len(), "reading a list from the store");
            let result = read(list.clone()).await;
            for (index, client) in clients.into_iter().enumerate() {
                // One response is made and sent before the next, or they would all need their memory at once.
                if index > 0 {
                    rt::yield_now().await;
                }
                drop(client.send(result.clone()));
            }
        }
    }

    /// Takes those who wait for a list, or forgets the list if nobody does.
    fn take_clients(&self, list: &K) -> Option<Vec<Sender<V>>> {
        let mut lists = self.0.borrow_mut();
        let at = lists.iter().position(|waiting| waiting.list == *list)?;
        let mut clients = mem::take(&mut lists[at].clients);
        clients.retain(|client| !client.is_canceled());
        if clients.is_empty() {
            lists.swap_remove(at);
            return None;
        }
        Some(clients)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use queen_runtime::{Executor, ExecutorOptions, Notify};

    use super::*;

    #[test]
    fn those_who_come_during_a_read_share_the_next_one() {
        let test = || async {
            let (shared, reads, store) = (SharedReads::default(), Rc::new(Cell::new(0)), Rc::new(Notify::default()));
            // The result of a read is its number.
            let join = |list: usize| {
                let (reads, store) = (Rc::clone(&reads), Rc::clone(&store));
                shared.join(&list, move |_| {
                    reads.set(reads.get() + 1);
                    let (number, store) = (reads.get(), Rc::clone(&store));
                    async move {
                        store.wait().await;
                        number
                    }
                })
            };
            let first = join(0).expect("room");
            while reads.get() == 0 {
                rt::yield_now().await;
            }
            let later: Vec<_> = (0..100).map(|_| join(0).expect("room")).collect();
            store.notify();
            assert_eq!(first.await, Ok(1));
            store.notify();
            for result in later {
                assert_eq!(result.await, Ok(2));
            }
            assert!(shared.0.borrow().is_empty());
            assert_eq!((0..2 * LISTS_MAX).filter_map(join).count(), LISTS_MAX);
        };
        Executor::spawn("test", ExecutorOptions::default(), test).expect("an executor").join().expect("no panic");
    }
}
