//! Fair queue for the host's resolvers. A limited number of queries is in progress; waiting ones
//! are served client by client, so that a client with many queries delays mostly itself.
//!
//! One client may use at most as many slots as it leaves free, so that another client always finds
//! a free one.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Limited slots that clients take and return.
#[derive(Debug)]
pub(crate) struct FairQueue(Mutex<State>);

#[derive(Debug)]
struct State {
    free: usize,
    taken: BTreeMap<IpAddr, usize>,
    /// Waiting queries by client, and the order in which clients are served.
    waiting: BTreeMap<IpAddr, VecDeque<oneshot::Sender<Turn>>>,
    order: VecDeque<IpAddr>,
    all_waiting: usize,
    max_waiting: usize,
}

/// A slot, returned when dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    queue: Arc<FairQueue>,
    client: IpAddr,
}

impl FairQueue {
    pub(crate) fn new(slots: usize, max_waiting: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            free: slots,
            taken: BTreeMap::new(),
            waiting: BTreeMap::new(),
            order: VecDeque::new(),
            all_waiting: 0,
            max_waiting,
        })))
    }

    /// Waits for a slot. Returns `None` if too many queries wait and this client has the most of
    /// them.
    ///
    /// Cancel safety: a query that no longer waits is skipped.
    pub(crate) async fn take(self: &Arc<Self>, client: IpAddr) -> Option<Turn> {
        let turn = {
            let mut state = self.0.lock();
            if !state.waiting.contains_key(&client) && state.may_take(client) {
                state.give(client);
                return Some(self.turn(client));
            }
            state.wait(client)?
        };
        turn.await.ok()
    }

    fn turn(self: &Arc<Self>, client: IpAddr) -> Turn {
        Turn {
            queue: self.clone(),
            client,
        }
    }

    /// Hands free slots to waiting queries.
    fn wake_waiting(self: &Arc<Self>) {
        loop {
            let Some((waiter, client)) = self.0.lock().next() else {
                return;
            };
            // Outside the lock: a slot whose receiver has gone is returned at once.
            let _ = waiter.send(self.turn(client));
        }
    }
}

impl State {
    fn may_take(&self, client: IpAddr) -> bool {
        self.taken.get(&client).copied().unwrap_or(0) < self.free
    }

    fn give(&mut self, client: IpAddr) {
        self.free -= 1;
        *self.taken.entry(client).or_default() += 1;
    }

    fn release(&mut self, client: IpAddr) {
        self.free += 1;
        if let Some(taken) = self.taken.get_mut(&client) {
            *taken -= 1;
            if *taken == 0 {
                self.taken.remove(&client);
            }
        }
    }

    fn wait(&mut self, client: IpAddr) -> Option<oneshot::Receiver<Turn>> {
        if self.all_waiting >= self.max_waiting {
            let (&busiest, _) = self.waiting.iter().max_by_key(|(_, queue)| queue.len())?;
            if busiest == client {
                return None;
            }
            // Drops its newest query, which learns that from the closed channel.
            self.waiting.get_mut(&busiest)?.pop_back();
            self.all_waiting -= 1;
        }

        let (sender, receiver) = oneshot::channel();
        let queue = self.waiting.entry(client).or_default();
        if queue.is_empty() {
            self.order.push_back(client);
        }
        queue.push_back(sender);
        self.all_waiting += 1;
        Some(receiver)
    }

    /// Takes a slot for the next client in order.
    fn next(&mut self) -> Option<(oneshot::Sender<Turn>, IpAddr)> {
        for _ in 0..self.order.len() {
            let client = self.order.pop_front()?;
            if !self.may_take(client) {
                self.order.push_back(client);
                continue;
            }

            let Some(queue) = self.waiting.get_mut(&client) else {
                continue;
            };
            // Each slot for a query that has gone would return by one more nested call.
            while queue.front().is_some_and(oneshot::Sender::is_closed) {
                queue.pop_front();
                self.all_waiting -= 1;
            }
            let next = queue.pop_front();
            if queue.is_empty() {
                self.waiting.remove(&client);
            } else {
                self.order.push_back(client);
            }

            let Some(next) = next else { continue };
            self.all_waiting -= 1;
            self.give(client);
            return Some((next, client));
        }
        None
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.queue.0.lock().release(self.client);
        self.queue.wake_waiting();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use super::*;

    const A: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 0, 1));
    const B: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 0, 2));

    /// Starts to wait, and returns the result so far.
    macro_rules! begin {
        ($queue:expr, $client:expr) => {{
            let queue = $queue.clone();
            let mut take = Box::pin(async move { queue.take($client).await });
            let now = std::future::poll_fn(|cx| Poll::Ready(take.as_mut().poll(cx))).await;
            (take, now)
        }};
    }

    #[tokio::test]
    async fn the_busiest_client_waits_longest() {
        let queue = FairQueue::new(8, 100);
        let mut slots = Vec::new();
        let mut waiting = Vec::new();
        for _ in 0..20 {
            match begin!(queue, A) {
                (_, Poll::Ready(turn)) => slots.push(turn),
                (take, Poll::Pending) => waiting.push(take),
            }
        }
        assert_eq!((slots.len(), waiting.len()), (4, 16));
        assert!(matches!(begin!(queue, B).1, Poll::Ready(Some(_))));
        drop(slots.pop());
        assert!(waiting.remove(0).await.is_some());
    }

    #[tokio::test]
    async fn the_client_with_most_waiting_queries_is_refused_first() {
        let queue = FairQueue::new(1, 3);
        let _held = queue.take(A).await;
        let mut first: Vec<_> = Vec::new();
        for _ in 0..3 {
            first.push(begin!(queue, A).0);
        }
        assert!(matches!(begin!(queue, A).1, Poll::Ready(None)));
        let (_mine, now) = begin!(queue, B);
        assert!(now.is_pending());
        assert!(
            first.pop().unwrap().await.is_none(),
            "its newest makes room"
        );
    }

    #[tokio::test]
    async fn cancelled_queries_are_skipped() {
        let queue = FairQueue::new(2, 10);
        let slots = queue.take(A).await;
        let (gone, _) = begin!(queue, A);
        let (stays, now) = begin!(queue, A);
        assert!(now.is_pending());
        drop(gone);
        drop(slots);
        assert!(stays.await.is_some());
        assert_eq!(queue.0.lock().free, 2);
    }
}
