//! Under a limit of 256 MiB, 200 clients at once ask a route for its largest answer. The broker lives, and each client
//! succeeds if it retries.
//!
//! `QUEEN_TEST_ROUTES` selects routes by their operation ids, with commas.

mod binary;
mod site;
mod table;

use std::{
    collections::BTreeSet,
    sync::Barrier,
    thread,
    time::{Duration, Instant},
};

use self::{
    site::Site,
    table::{ROUTES, Request},
};
use super::{ANSWER_TIMEOUT, http::names_limit};
use crate::common::{Broker, Connection, Database, Response};

/// Sends a request until it is served. Each refusal has to name a limit.
fn insist(site: &Site, request: &Request) -> Response {
    let (started, mut pause) = (Instant::now(), Duration::from_millis(20));
    loop {
        let answer = Connection::try_open(site.address()).and_then(|mut client| {
            client.set_timeout(ANSWER_TIMEOUT);
            // A request may be refused before its end.
            let _sent = client.try_send(&request.bytes);
            client.try_response()
        });
        let answer = answer.unwrap_or_else(|error| panic!("{}: {error}\n{}", request.target, site.last_words()));
        if answer.status != 503 {
            return answer;
        }
        // The edits of users wait in a line whose length is no setting.
        let is_named =
            (names_limit(&answer) || answer.text().contains("edits")) && started.elapsed() < 3 * ANSWER_TIMEOUT;
        assert!(is_named, "{}: {}", request.target, answer.text());
        thread::sleep(pause);
        pause = (2 * pause).min(Duration::from_secs(1));
    }
}

/// Has all clients ask at once, for each of the route's requests.
fn ask_at_once(site: &Site, route: &table::Route) {
    for case in (route.cases)(site) {
        let (start, started) = (&Barrier::new(site.clients), Instant::now());
        let ask = |client| {
            let request = (case.request)(client);
            start.wait();
            let answer = insist(site, &request);
            let text = String::from_utf8_lossy(&answer.body[..answer.body.len().min(300)]);
            assert!(answer.status < 300 || case.other_status == Some(answer.status), "{}: {text}", request.target);
            answer.body.len()
        };
        let bytes = thread::scope(|scope| {
            let clients: Vec<_> = (0..site.clients).map(|client| scope.spawn(move || ask(client))).collect();
            clients.into_iter().map(|client| client.join().expect("a client that is served")).max().unwrap_or(0)
        });
        println!("{}: {bytes} bytes, {:.1?}, {} MiB mapped", route.name, started.elapsed(), site.mapped_mib());
        assert!(bytes >= case.bytes_min, "{}: the largest answer has only {bytes} bytes", route.name);
    }
}

fn ask_all_routes(database_url: Option<&str>) {
    let names = std::env::var("QUEEN_TEST_ROUTES").ok();
    let is_wanted = |route: &str| names.as_ref().is_none_or(|names| names.split(',').any(|name| name == route));
    let routes: Vec<_> = ROUTES.iter().filter(|route| is_wanted(route.name)).collect();
    assert!(!routes.is_empty(), "no route is selected");
    // Under this limit, lists end at 26,000 partitions and at 10,000 queues. More rows only take more time.
    let site = Site::start(database_url, 200, 48_000);
    queen_testing::sample(routes, |route| ask_at_once(&site, route));
}

#[test]
fn every_route_has_its_largest_answer_in_the_table() {
    let api = Broker::start(&[]).connect().get("/openapi.json").json();
    let operations =
        api["paths"].as_object().expect("paths").values().flat_map(|path| path.as_object().expect("methods"));
    let served: BTreeSet<_> =
        operations.map(|(_, operation)| operation["operationId"].as_str().expect("an id")).collect();
    let tried: BTreeSet<_> = ROUTES.iter().map(|route| route.name).collect();
    let differing: Vec<_> = served.symmetric_difference(&tried).collect();
    assert!(differing.is_empty(), "the routes and tests/broker/memory/crowd/table.rs differ in {differing:?}");
}

#[test]
#[ignore = "slow: ./test --full"]
fn each_of_200_clients_gets_the_largest_answer_of_every_route_from_sqlite() {
    ask_all_routes(None);
}

#[test]
#[ignore = "slow: ./test --full"]
fn each_of_200_clients_gets_the_largest_answer_of_every_route_from_postgresql() {
    ask_all_routes(Some(&Database::new().url));
}
