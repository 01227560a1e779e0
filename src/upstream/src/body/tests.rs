//! Tests the store and its budgets.

use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use raftgate_config::{BufferConfig, NodeConfig, Settings};
use raftgate_testing::wait::until;

use super::RequestBody;
use super::budget::{Budgets, Payer, Shortage};
use super::client_body::ClientBody;
use super::store::{Cursor, Store};
use crate::wire::Trailers;

const KIB: usize = 1024;

/// Returns budgets of 1 MiB of memory and 8 MiB of a temporary directory.
fn budgets(change: impl FnOnce(&mut BufferConfig)) -> (Arc<Budgets>, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = NodeConfig::clone(&Settings::default().get());
    config.local.buffers = BufferConfig {
        dir: Some(dir.path().to_owned()),
        memory: Some(1 << 20),
        disk: Some(8 << 20),
        free_space: Some(0),
    };
    change(&mut config.local.buffers);
    let budgets = Arc::new(Budgets::new(Settings::new(config), 0));
    (budgets, dir)
}

fn store_of(budgets: &Arc<Budgets>, client: u8) -> Store {
    Store::of(Payer::of_client(
        budgets,
        Ipv4Addr::new(10, 0, 0, client).into(),
    ))
}

async fn keep(store: &mut Store, data: &[u8]) -> Result<(), Shortage> {
    let mut data = Bytes::copy_from_slice(data);
    poll_fn(|cx| store.poll_keep(&mut data, cx)).await
}

async fn read(store: &Store, cursor: &mut Cursor) -> Option<Bytes> {
    poll_fn(|cx| store.poll_read(cursor, cx)).await.unwrap()
}

async fn read_all(store: &Store) -> Vec<u8> {
    let (mut all, mut cursor) = (Vec::new(), Cursor::default());
    while let Some(bytes) = read(store, &mut cursor).await {
        all.extend(bytes);
    }
    all
}

/// Fills a store with pieces of 32 KiB, and returns the label of the shortage and the kept KiB.
async fn fill(store: &mut Store) -> (&'static str, u64) {
    loop {
        if let Err(shortage) = keep(store, &[7; 32 * KIB]).await {
            return (shortage.as_str(), store.length() / 1024);
        }
    }
}

/// Returns a body that holds memory. With an eighth of the budget, the other bodies collect no batches.
fn holding(budgets: &Arc<Budgets>, bytes: usize) -> Store {
    let mut store = Store::of(Payer::of_node(budgets));
    store.keep(&mut vec![0; bytes].into()).unwrap();
    store
}

#[tokio::test]
async fn a_body_that_is_kept_twice_has_one_copy() {
    let (budgets, _dir) = budgets(|_| {});
    let mut both = [(); 2].map(|()| Store::of(Payer::of_node(&budgets)));
    let pieces = [vec![1; 3], vec![2; 5000], vec![3; 4]];
    for mut piece in pieces.clone().map(Bytes::from) {
        assert!(both.iter_mut().all(|store| store.keep(&mut piece).is_ok()));
    }
    assert_eq!(budgets.used(), [5014, 0]);
    let [_, inner] = both;
    assert_eq!(read_all(&inner).await, pieces.concat());
}

#[test]
fn long_bodies_leave_memory_to_short_ones_and_those_to_buffers() {
    let (budgets, _dir) = budgets(|_| {});
    let kept = |bytes| {
        let mut store = Store::of(Payer::of_node(&budgets));
        store.keep(&mut vec![0; bytes].into()).ok().map(|()| store)
    };
    let long = Vec::from_iter(std::iter::from_fn(|| kept(128 * KIB)));
    let mut short = Vec::from_iter(std::iter::from_fn(|| kept(64 * KIB)));
    assert_eq!((long.len(), short.len(), kept(1).is_some()), (4, 4, false));
    let mut buffer = Store::of(Payer::of_client(&budgets, [192, 0, 2, 1].into()));
    assert!(buffer.keep(&mut vec![0; 64 * KIB].into()).is_ok());
    drop(buffer);
    short.pop();
    assert!(kept(64 * KIB).is_some());
    drop((short, long));
    assert_eq!(budgets.used(), [0, 0]);
}

#[tokio::test]
async fn any_order_of_writes_and_reads_returns_the_bytes_and_the_budget() {
    let (budgets, dir) =
        budgets(|config| (config.memory, config.disk) = (Some(8 << 20), Some(64 << 20)));
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (held, batch) = [(1024 * KIB, 100 * KIB), (0, 1024 * KIB)][seed as usize % 2];
        let other = holding(&budgets, held);
        let (mut store, mut cursor) = (store_of(&budgets, 1), Cursor::default());
        let (mut written, mut received) = (Vec::new(), Vec::new());
        let mut unkept = None;
        for _ in 0..200 {
            if random.u8(..3) > 0 {
                let length = random
                    .choice([0, 1, 900, 5000, 40 * KIB, 100 * KIB])
                    .unwrap();
                let data = unkept.get_or_insert_with(|| Bytes::from(vec![random.u8(..); length]));
                // The reader may run while a write is in flight.
                let polled = poll_fn(|cx| std::task::Poll::Ready(store.poll_keep(data, cx))).await;
                if polled.map(Result::unwrap).is_ready() {
                    written.extend(unkept.take().unwrap());
                }
            } else {
                received.extend(read(&store, &mut cursor).await.unwrap_or_default());
                store.discard(&cursor);
            }
            // A write in flight keeps a piece that the reader has passed, next to the newest one.
            assert!(
                budgets.used()[0] <= (held + batch + 100 * KIB) as u64,
                "seed {seed}"
            );
        }
        while let Some(bytes) = read(&store, &mut cursor).await {
            received.extend(bytes);
            store.discard(&cursor);
        }
        assert!(received == written, "seed {seed}");
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
        drop((store, other));
        until("the budgets are free", || budgets.used() == [0, 0]).await;
    }
}

#[tokio::test]
async fn a_long_body_collects_batches_only_while_memory_is_spare() {
    let (budgets, _dir) = budgets(|config| config.memory = Some(16 << 20));
    for (held, expected) in [(0, 1024 * KIB), (2048 * KIB, 64 * KIB)] {
        let _other = holding(&budgets, held);
        let (mut store, mut highest) = (store_of(&budgets, 1), 0);
        for _ in 0..100 {
            keep(&mut store, &[7; 32 * KIB]).await.unwrap();
            highest = highest.max(budgets.used()[0] as usize - held);
        }
        assert_eq!(highest, expected);
    }
}

#[tokio::test]
async fn each_client_takes_at_most_as_much_as_it_leaves() {
    let (budgets, _dir) = budgets(|_| {});
    let _other = holding(&budgets, 128 * KIB);
    let [mut first, mut again, mut second] = [1, 1, 2].map(|client| store_of(&budgets, client));
    assert_eq!(fill(&mut first).await, ("client_share", 4096 + 64));
    assert_eq!(fill(&mut again).await, ("client_share", 64));
    assert_eq!(fill(&mut second).await, ("client_share", 2048 + 64));

    // The bytes that a response's client has read are free again.
    let mut cursor = Cursor::default();
    while read(&first, &mut cursor).await.is_some() {
        first.discard(&cursor);
    }
    until("the hole", || budgets.used()[1] == 2 << 20).await;
}

#[tokio::test]
async fn a_full_or_missing_disk_leaves_the_kept_bytes_readable() {
    for (reason, change) in [
        (
            "disk",
            (|config| config.disk = Some(0)) as fn(&mut BufferConfig),
        ),
        ("free_space", |config| config.free_space = Some(u64::MAX)),
        ("error", |config| {
            config.dir.as_mut().unwrap().push("missing")
        }),
    ] {
        let (budgets, _dir) = budgets(change);
        let mut store = store_of(&budgets, 1);
        assert_eq!(fill(&mut store).await, (reason, 64));
        assert_eq!(
            (read_all(&store).await.len(), budgets.used()[1]),
            (64 * KIB, 0)
        );
    }
}

/// Returns budgets in which an address has `share` bytes for matching.
fn matching_budgets(share: usize) -> Arc<Budgets> {
    let mut budgets = Budgets::new(Settings::default(), 0);
    budgets.matching_share = share as u64;
    Arc::new(budgets)
}

#[test]
fn an_address_has_a_share_for_matching_and_short_bodies_have_a_reserve() {
    let share = 1024 * KIB;
    let budgets = matching_budgets(share);
    let kept = |client: u8, bytes| {
        let mut store = Store::for_matching(Payer::of_client(&budgets, [10, 0, 0, client].into()));
        store.keep(&mut vec![0; bytes].into()).ok().map(|()| store)
    };
    let first = kept(1, share).unwrap();
    assert!(kept(1, 1).is_none());
    let others = [kept(2, share).unwrap(), kept(3, share).unwrap()];
    assert!(kept(4, 64 * KIB + 1).is_none());
    assert!(kept(4, 64 * KIB).is_some());
    assert_eq!(budgets.used(), [0, 0]);
    drop((first, others));
    assert!(
        [1, 2, 3]
            .map(|client| kept(client, share))
            .iter()
            .all(Option::is_some)
    );
}

#[tokio::test]
async fn a_matched_body_stays_as_it_was_sent_and_counts_until_its_last_byte_is_dropped() {
    let budgets = matching_budgets(4);
    let matched = async |pieces: &[Option<&'static str>]| {
        let frames = Vec::from_iter(pieces.iter().map(|piece| {
            let frame = piece.map(|text| Frame::data(Bytes::from(text)));
            frame.ok_or(h2::Error::from(h2::Reason::CANCEL))
        }));
        let sent = ClientBody::adapted(StreamBody::new(futures_util::stream::iter(frames)));
        let account = Payer::of_client(&budgets, [10, 0, 0, 1].into());
        let body = RequestBody::new(sent, || Trailers::OfHead, None).for_matching(account);
        let read = poll_fn(|cx| body.poll_buffer(cx)).await;
        (body, read.ok().map(|shortage| shortage.is_none()))
    };

    let (mut whole, has_room) = matched(&[Some("ab"), Some("cd")]).await;
    assert_eq!((has_room, whole.size_hint().exact()), (Some(true), None));
    assert_eq!(whole.matched_pieces().concat(), b"abcd");
    assert_eq!(matched(&[Some("a")]).await.1, Some(false));
    let frame = whole.frame().await.unwrap().unwrap();
    drop(whole);
    // A connection's buffer has the frame for as long as its backend does not read.
    assert_eq!(matched(&[Some("a")]).await.1, Some(false));
    assert_eq!(frame.into_data().unwrap(), "abcd");
    assert_eq!(matched(&[Some("abcd")]).await.1, Some(true));

    let (long, has_room) = matched(&[Some("abc"), Some("de"), Some("f")]).await;
    assert_eq!(has_room, Some(false));
    assert_eq!(long.collect().await.unwrap().to_bytes(), "abcdef");

    let (broken, has_room) = matched(&[Some("ab"), None]).await;
    assert_eq!(has_room, None);
    assert!(broken.collect().await.is_err());
}

#[test]
fn a_client_with_many_bodies_delays_another_by_one_turn() {
    use futures_util::FutureExt as _;
    let budgets = Arc::new(Budgets::new(Settings::default(), 0));
    let [flooder, other] = [1, 2].map(|host| Payer::of_client(&budgets, [10, 0, 0, host].into()));
    let first = flooder.turn_to_parse().now_or_never().unwrap();
    let mut waiting = [&flooder, &flooder, &other].map(|payer| Box::pin(payer.turn_to_parse()));
    assert!((&mut waiting[0]).now_or_never().is_none());
    assert!((&mut waiting[1]).now_or_never().is_none());
    let early = (&mut waiting[2]).now_or_never();
    drop(first);
    assert!(early.or_else(|| (&mut waiting[2]).now_or_never()).is_some());
}

#[test]
fn windows_shrink_as_their_budget_fills_and_one_address_leaves_half() {
    let budgets = Arc::new(Budgets::new(Settings::default(), 1 << 30));
    let open = |host| {
        let mut window = crate::Window::of(&Payer::of_client(&budgets, [10, 0, 0, host].into()));
        window.widen(4 << 20);
        window
    };
    let sum = |all: &[crate::Window]| all.iter().map(crate::Window::bytes).sum::<u32>();
    let of_one = Vec::from_iter((0..300).map(|_| open(0)));
    assert_eq!((of_one[0].bytes(), sum(&of_one)), (4 << 20, 32 << 20));
    assert!(budgets.are_windows_scarce());
    let mut others = Vec::from_iter((1..=255).map(open));
    assert_eq!((others[0].bytes(), others[254].bytes()), (4 << 20, 0));
    assert!((30 << 20..32 << 20).contains(&sum(&others)));
    drop(of_one);
    assert!(others[254].widen(4 << 20));
}
