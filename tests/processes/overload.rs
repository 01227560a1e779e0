//! Tests the capacity of a service, and the concurrency of a caller, on three nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use axum::Router;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};

use crate::harness::{Backend, Cluster, eventually, route};

/// A backend whose requests each need a permit. It finishes them even if their clients have left.
struct Shop {
    backend: Backend,
    permits: Arc<Semaphore>,
    open: Arc<AtomicUsize>,
}

impl Shop {
    /// Without `time`, a request uses its permit up. With it, the permits are the workers.
    async fn start(workers: usize, time: Option<Duration>) -> Shop {
        let permits = Arc::new(Semaphore::new(workers));
        let open = Arc::<AtomicUsize>::default();
        let shared = (Arc::clone(&permits), Arc::clone(&open));
        let work = async move || {
            let (permits, open) = shared;
            open.fetch_add(1, SeqCst);
            let permit = permits.acquire().await.unwrap();
            match time {
                Some(time) => tokio::time::sleep(time).await,
                None => permit.forget(),
            }
            open.fetch_sub(1, SeqCst);
        };
        let router =
            Router::new().fallback(move || async move { tokio::spawn(work()).await.unwrap() });
        Shop {
            backend: Backend::serve("127.0.0.1:0", router).await,
            permits,
            open,
        }
    }

    async fn publish(&self, cluster: &Cluster, fields: Value) {
        let mut spec = self.backend.service();
        spec.as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        cluster.put(0, "/v1/services/shop", &spec).await;
        let revision = cluster.put(0, "/v1/routes/shop", &route("/", "shop")).await;
        cluster.wait_agreement(&[0, 1, 2], revision).await;
    }

    async fn await_open(&self, counts: std::ops::RangeInclusive<usize>) {
        let is_reached = || async { counts.contains(&self.open.load(SeqCst)).then_some(()) };
        eventually(&format!("{counts:?} requests are open"), is_reached).await;
    }
}

/// Sends a request, and returns its status, or 0 if it has none within `seconds`.
fn get(cluster: &Cluster, index: usize, seconds: u64) -> JoinHandle<u16> {
    let request = cluster
        .client
        .get(cluster.nodes[index].proxy("/"))
        .timeout(Duration::from_secs(seconds));
    tokio::spawn(async {
        request
            .send()
            .await
            .map_or(0, |response| response.status().as_u16())
    })
}

/// Returns the sums of the open and of the waiting requests.
async fn queue(cluster: &Cluster, indexes: &[usize]) -> Option<(u64, u64)> {
    let mut sums = (0, 0);
    for index in indexes {
        let queue = &cluster.get(*index, "/v1/services/shop/endpoints").await?["queue"];
        sums = (
            sums.0 + queue["open"].as_u64()?,
            sums.1 + queue["waiting"].as_u64()?,
        );
    }
    Some(sums)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_can_use_the_whole_capacity_and_the_places_of_a_dead_node_return() {
    let mut cluster = Cluster::start().await;
    let shop = Shop::start(0, None).await;
    shop.publish(
        &cluster,
        json!({"capacity": {"perEndpoint": 4, "maxWait": "5m"}}),
    )
    .await;
    let leader = cluster.leader(0).await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let _doomed = Vec::from_iter((0..30).map(|_| get(&cluster, leader, 300)));
    eventually("one node has all places", || async {
        (queue(&cluster, &[leader]).await? == (6, 24)).then_some(())
    })
    .await;
    let later = Vec::from_iter((0..20).map(|number| get(&cluster, others[number % 2], 300)));
    let open = eventually("all requests have entered", || async {
        let (open, waiting) = queue(&cluster, &[0, 1, 2]).await?;
        (open + waiting == 50).then_some(open)
    });
    let open = open.await;
    assert!(open <= 2 * 6 + 3, "{open}");
    let (_, text) = cluster.command(leader, "describe service shop").await;
    let row = text
        .lines()
        .skip_while(|line| !line.contains("TIME IN QUEUE"))
        .nth(1)
        .unwrap();
    assert!(row.split_whitespace().take(2).eq(["shop", "6"]), "{text}");
    let metrics = cluster
        .client
        .get(cluster.nodes[leader].admin("/metrics"))
        .send()
        .await
        .unwrap()
        .text()
        .await
        .unwrap();
    for line in [
        "limit{service=\"shop\"} 6\n",
        "requests{service=\"shop\",state=\"waiting\"} 24\n",
    ] {
        assert!(
            metrics.contains(&format!("raftgate_service_{line}")),
            "{metrics}"
        );
    }

    cluster.nodes[leader].kill();
    eventually("the others have all places", || async {
        (queue(&cluster, &others).await?.0 >= 6).then_some(())
    })
    .await;
    shop.permits.add_permits(100);
    assert!(
        join_all(later)
            .await
            .into_iter()
            .all(|status| status.unwrap() == 200)
    );
    eventually("no place leaks", || async {
        (queue(&cluster, &others).await? == (0, 0)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrency_counts_across_the_cluster_and_lapses_with_a_dead_node() {
    let mut cluster = Cluster::start().await;
    let shop = Shop::start(0, None).await;
    cluster
        .put(
            0,
            "/v1/policies/one",
            &json!({"listeners": ["*"], "concurrency": {"requests": 1}}),
        )
        .await;
    shop.publish(&cluster, json!({})).await;
    let leader = cluster.leader(0).await;
    let holder = (leader + 1) % 3;
    let _slow = get(&cluster, holder, 300);
    shop.await_open(1..=1).await;
    // A request that arrives while the arbiter is slow passes, and then ends by its timeout.
    for index in 0..3 {
        eventually("every node refuses", || async {
            (get(&cluster, index, 1).await.unwrap() == 429).then_some(())
        })
        .await;
    }
    cluster.nodes[holder].kill();
    shop.permits.add_permits(100);
    eventually("the count lapses", || async {
        (get(&cluster, leader, 10).await.unwrap() == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_an_overloaded_service_and_shedding_is_only_a_notice() {
    let cluster = Cluster::start().await;
    let shop = Shop::start(4, Some(Duration::from_millis(100))).await;
    let surge = async |description: &str| {
        let mut load = JoinSet::new();
        let (client, urls) = (
            cluster.client.clone(),
            [0, 1, 2].map(|index| cluster.nodes[index].proxy("/")),
        );
        load.spawn(async move {
            let mut requests = JoinSet::new();
            let mut ticks = tokio::time::interval(Duration::from_millis(12));
            for url in urls.iter().cycle() {
                ticks.tick().await;
                requests.spawn(client.get(url).timeout(Duration::from_secs(2)).send());
            }
        });
        eventually(description, || async {
            let (_, text) = cluster.command(0, "status").await;
            text.contains(description).then_some(text)
        })
        .await
    };
    shop.publish(
        &cluster,
        json!({"capacity": {"total": 4, "maxWait": "300ms"}}),
    )
    .await;
    let text = surge("Service shop is overloaded, and sheds load as configured").await;
    assert!(
        !text.contains("undo") && !text.contains("Route shop fails"),
        "{text}"
    );

    shop.publish(&cluster, json!({})).await;
    for index in 0..12 {
        assert_eq!(get(&cluster, index % 3, 10).await.unwrap(), 200);
    }
    let text = surge("Clients give up in its queue").await;
    assert!(
        text.contains("The largest caller is 127.0.")
            && text.contains("capacity: {perEndpoint: N}"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_a_failing_endpoint_that_the_balancing_hides() {
    let cluster = Cluster::start_single("").await;
    let good = Backend::start("good").await;
    let fail = async || axum::http::StatusCode::INTERNAL_SERVER_ERROR;
    let bad = Backend::serve("127.0.0.1:0", Router::new().fallback(fail)).await;
    // The weights keep the route below 2% of errors, however fast the requests are sent.
    let endpoints =
        json!([{"address": good.address, "weight": 59}, {"address": bad.address, "weight": 1}]);
    cluster
        .put(0, "/v1/services/shop", &json!({"endpoints": endpoints}))
        .await;
    let revision = cluster.put(0, "/v1/routes/shop", &route("/", "shop")).await;
    cluster.wait_agreement(&[0], revision).await;
    for _ in 0..10 {
        let deadline = raftgate_testing::wait::Deadline::default();
        while get(&cluster, 0, 10).await.unwrap() != 500 {
            assert!(!deadline.has_passed(), "the endpoint gets no request");
        }
    }
    let expected = format!("Almost all requests to {} fail", bad.address);
    eventually("the finding", || async {
        let (_, text) = cluster.command(0, "status").await;
        text.contains(&expected).then_some(())
    })
    .await;
}
