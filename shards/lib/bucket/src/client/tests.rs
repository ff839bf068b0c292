//! Both kinds of buckets: a temporary directory, and a scripted server on loopback.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::Mutex,
    thread::{self, sleep},
    time::Instant,
};

use bytes::Bytes;
use futures_util::TryStreamExt;
use queen_testing::TIMEOUT;

use super::*;
use crate::{BucketError, Credentials, Endpoint, Keys, Location, Region, Reply, wait};

const HOUR: Duration = Duration::from_hours(1);

/// No time runs out. A request that fails is repeated at once, ten times at most.
const PATIENT: Limits =
    Limits { stall: HOUR, retry: HOUR, pause: Duration::from_millis(1), hedge_after: (HOUR, HOUR), requests_max: 4 };

/// The requests so far, as text.
type Seen = Arc<Mutex<Vec<String>>>;

/// Serves one request on each connection. `answer` gets its number from 0 on, and its text.
fn server(answer: impl Fn(usize, &str, &mut TcpStream) -> io::Result<()> + Send + 'static) -> (String, Seen) {
    let (listener, seen) = (TcpListener::bind("127.0.0.1:0").unwrap(), Seen::default());
    let (url, log) = (format!("http://{}", listener.local_addr().unwrap()), Arc::clone(&seen));
    thread::spawn(move || {
        for (number, stream) in listener.incoming().enumerate() {
            let (mut reader, mut text) = (BufReader::new(stream.unwrap()), String::new());
            while reader.read_line(&mut text).unwrap_or(0) > 2 {}
            let bytes = text.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let _ = reader.by_ref().take(bytes.unwrap_or(0)).read_to_string(&mut text);
            log.lock().unwrap().push(text.clone());
            let _ = answer(number, &text, reader.get_mut());
        }
    });
    (url, seen)
}

fn head(to: &mut TcpStream, status: u16, bytes: usize) -> io::Result<()> {
    let fixed = "connection: close\r\netag: \"e\"\r\nlast-modified: Mon, 01 Jan 2024 00:00:00 GMT";
    let range = format!("content-range: bytes 0-{}/{bytes}", bytes.saturating_sub(1));
    write!(to, "HTTP/1.1 {status} X\r\n{fixed}\r\n{range}\r\ncontent-length: {bytes}\r\n\r\n")
}

fn send(to: &mut TcpStream, status: u16, body: &str) -> io::Result<()> {
    head(to, status, body.len()).and_then(|()| to.write_all(body.as_bytes()))
}

/// A bucket whose server gives these answers in turn, and the last one from then on.
fn scripted(answers: &[(u16, &str)]) -> (S3, Seen) {
    let answers: Vec<_> = answers.iter().map(|(status, body)| (*status, (*body).to_owned())).collect();
    let (url, seen) = server(move |number, _, to| {
        let (status, body) = &answers[number.min(answers.len() - 1)];
        send(to, *status, body)
    });
    (with_keys(&url, PATIENT), seen)
}

fn config(url: &str, endpoint: &str, credentials: Option<Credentials>) -> BucketConfig {
    let (location, endpoint) = (Location::parse(url).unwrap(), Endpoint::parse(endpoint));
    BucketConfig { location, endpoint, is_virtual_hosted: false, region: Region::default(), credentials }
}

fn with_keys(url: &str, limits: Limits) -> S3 {
    let (access_key_id, secret_access_key) = ("s3cret-id".into(), "s3cret-key".into());
    let keys = Keys { access_key_id, secret_access_key, session_token: Some("s3cret-token".into()) };
    let config = config("s3://b/p", url, Some(Credentials::Keys(keys)));
    S3::open(&config, "b", "p/", limits, limits, &|name| panic!("it reads {name}")).unwrap()
}

fn error(code: &str) -> String {
    format!("<Error><Key>?</Key><Code>{code}</Code><Message>Why.</Message><Token-0>s3cret-token</Token-0></Error>")
}

fn reason<T: std::fmt::Debug>(reply: Reply<T>) -> String {
    match wait(reply) {
        Err(BucketError::Unavailable(reason)) => reason.into(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_no_such_key_is_not_found_and_other_answers_give_their_cause_without_secrets() {
    let get = |status, body: &str| scripted(&[(status, body)]).0;
    assert_eq!(wait(get(404, &error("NoSuchKey")).get("o", 0..9)), Err(BucketError::NotFound));
    assert_eq!(wait(get(416, &error("InvalidRange")).get("o", 5..9)), Ok(Bytes::new()));
    assert_eq!(wait(get(206, "abc").get("o", 0..9)).unwrap(), "abc");
    for (status, body, end) in [
        (404, &*error("NoSuchBucket"), "the bucket does not exist; create it, or correct QUEEN_TIER_URL"),
        (404, "<html>", "404 Not Found: that is no answer of S3; check QUEEN_TIER_ENDPOINT"),
        (403, &error("AccessDenied"), "s3:ListBucket"),
        (400, &error("Odd"), "answers 400 Odd: Why."),
        (400, "<Code>Odd</Code><Message>s3cret-token</Message>", "answers 400 Odd"),
        (400, "<Code>Odd</Code><Message>s3cret-id</Message>", "answers 400 Odd"),
        (301, "<Code>PermanentRedirect</Code><Region>eu-1</Region>", "is in eu-1; set QUEEN_TIER_REGION"),
        (200, "the whole object", "when range requested"),
    ] {
        let (bucket, seen) = scripted(&[(status, body)]);
        let reason = reason(bucket.get("o", 2..9));
        assert!(reason.ends_with(end) && !format!("{reason}{bucket:?}").contains("s3cret"), "{reason}");
        assert_eq!(seen.lock().unwrap().len(), 1, "it is not repeated: {reason}");
    }
}

#[test]
fn an_upload_is_repeated_whole_after_slow_down() {
    let parts = ["a".repeat(10), String::new(), "b".repeat(600_000), "c".repeat(300)];
    let (bucket, seen) = scripted(&[(503, &error("SlowDown")), (200, "")]);
    wait(bucket.put("bodies/o", parts.iter().cloned().map(Bytes::from).collect(), None)).unwrap();
    let again = &seen.lock().unwrap()[1];
    assert!(again.starts_with("PUT /b/p/bodies/o ") && again.ends_with(&format!("\r\n\r\n{}", parts.concat())));
}

#[test]
fn an_upload_is_no_faster_than_it_is_asked_to_be() {
    let ((s3, _), (_root, directory)) = (scripted(&[(200, "")]), directory());
    for bucket in [&s3, &*directory] {
        let began = Instant::now();
        wait(bucket.put("o", vec!["a".repeat(1 << 20).into()], Some(4 << 20))).unwrap();
        assert!(began.elapsed() >= Duration::from_millis(187), "there are three pauses between four bursts");
    }
}

#[test]
fn a_creation_is_repeated_after_a_conflict_and_only_412_says_that_the_object_exists() {
    let conflict = (409, &*error("ConditionalRequestConflict"));
    for (last, is_new) in [(200, true), (412, false)] {
        let (bucket, seen) = scripted(&[conflict, (last, "")]);
        assert_eq!(wait(bucket.create("o", "x".into())), Ok(is_new));
        assert!(seen.lock().unwrap()[1].contains("if-none-match: *"));
    }
    assert!(reason(scripted(&[conflict]).0.create("o", "x".into())).contains("409"));
}

#[test]
fn a_deletion_has_1000_keys_a_request() {
    let done = "<DeleteResult><Deleted><Key>k</Key></Deleted></DeleteResult>";
    let (bucket, seen) = scripted(&[(200, done)]);
    wait(bucket.delete(Vec::new())).unwrap();
    wait(bucket.delete((0..2001).map(|number| number.to_string()).collect())).unwrap();
    let keys: Vec<_> = seen.lock().unwrap().iter().map(|text| text.matches("<Key>p/").count()).collect();
    assert_eq!(keys, [1000, 1000, 1]);
}

#[test]
fn a_key_that_is_gone_counts_as_deleted_and_one_that_is_refused_holds_up_no_other() {
    let one = |code| format!("<DeleteResult>{}</DeleteResult>", error(code));
    let (bucket, seen) = scripted(&[(200, &one("InternalError")), (200, &one("NoSuchKey"))]);
    assert_eq!((wait(bucket.delete(vec!["o".into()])), seen.lock().unwrap().len()), (Ok(Vec::new()), 2));
    for (status, body) in [(200, one("AccessDenied")), (501, error("NotImplemented")), (405, String::new())] {
        let (url, seen) = server(move |_, text, to| match text.split(" HTTP").next().unwrap() {
            "DELETE /b/p/locked" => send(to, 403, &error("AccessDenied")),
            "DELETE /b/p/gone" => send(to, 404, &error("NoSuchKey")),
            "DELETE /b/p/o" => send(to, 204, ""),
            _ => send(to, status, &body),
        });
        let kept = wait(with_keys(&url, PATIENT).delete(["locked", "gone", "o"].map(String::from).into())).unwrap();
        assert_eq!((kept.len(), &*kept[0].name, seen.lock().unwrap().len()), (1, "locked", 4));
        assert!(kept[0].reason.to_string().contains("s3:DeleteObject"));
    }
}

#[test]
fn every_write_has_a_signed_checksum_and_is_repeated_if_that_does_not_hold() {
    let (bucket, seen) = scripted(&[(400, &error("BadDigest")), (200, "")]);
    wait(bucket.put("o", vec!["a".into(), "bc".into()], None)).unwrap();
    wait(bucket.create("o", "abc".into())).unwrap();
    let has_sum =
        |text: &&String| text.contains("content-md5: kAFQmDzST7DWlj99KOF/cg==") && text.contains("=content-md5;");
    assert_eq!(seen.lock().unwrap().iter().filter(has_sum).count(), 3);
}

#[test]
fn a_store_without_conditional_writes_is_asked_before_an_object_is_created() {
    let lacking = (501, &*error("NotImplemented"));
    let (bucket, seen) = scripted(&[lacking, (404, &error("NoSuchKey")), (200, ""), lacking, (200, "x")]);
    assert_eq!([(); 2].map(|()| wait(bucket.create("o", "x".into()))), [Ok(true), Ok(false)]);
    assert_eq!(seen.lock().unwrap().len(), 5);
}

#[test]
fn a_listing_has_all_pages_and_not_the_folder_itself() {
    let page = |key, more| {
        let time = "<LastModified>1970-01-01T00:00:02.000Z</LastModified>";
        format!(
            "<ListBucketResult><Contents><Key>p/f/{key}</Key><Size>7</Size>{time}</Contents>{more}</ListBucketResult>"
        )
    };
    let next = "<NextContinuationToken>next</NextContinuationToken>";
    let (bucket, seen) = scripted(&[(200, &page("", next)), (200, &page("a", next)), (503, ""), (200, &page("b", ""))]);
    let listed = ["f/a", "f/b"].map(|name| crate::Listed { name: name.into(), bytes: 7, written_us: 2_000_000 });
    assert_eq!(wait(bucket.list("f").try_concat()).unwrap(), listed);
    assert!(seen.lock().unwrap()[3].contains("continuation-token=next"));
}

#[test]
fn reads_end_within_seconds_when_the_store_is_frozen_or_keeps_refusing() {
    assert!(Limits::READS.stall + Limits::READS.retry <= Duration::from_secs(5));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let limits = Limits { stall: Duration::from_secs(1), requests_max: 1, ..PATIENT };
    let frozen = with_keys(&format!("http://{}", listener.local_addr().unwrap()), limits);
    // With a full backlog, requests would fail to connect instead.
    thread::spawn(move || listener.incoming().collect::<Vec<_>>());
    let began = Instant::now();
    // One after the other, they would take far longer than `TIMEOUT`.
    let stuck: Vec<_> = (0..150).map(|_| frozen.get("o", 0..8 << 20)).collect();
    let upload = frozen.put("o", vec![vec![0; 16 << 20].into()], None);

    let (url, seen) = server(|_, _, to| send(to, 503, &error("SlowDown")));
    let limits = Limits { retry: Duration::from_millis(100), pause: Duration::from_millis(200), ..PATIENT };
    let refusing = with_keys(&url, limits);
    assert!(reason(refusing.get("o", 0..9)).contains("503 SlowDown"));
    // A refusal that comes after that time is hedged instead.
    let tries = seen.lock().unwrap().len() as u64 - refusing.hedged_requests();
    assert!(tries <= 2, "the time for retries is over after the first pause");

    let upload = reason(upload);
    assert!(upload.ends_with("has not answered for 1s"), "{upload}");
    for read in stuck {
        assert!(reason(read).ends_with(" for 1s"));
        assert!(began.elapsed() < TIMEOUT, "the wait for a connection has no limit");
    }
}

#[test]
fn a_slow_range_passes_and_one_that_stalls_fails() {
    const PAUSE: Duration = Duration::from_millis(20);
    // The range takes longer in all than it may stall.
    let (stall, bytes) = (Limits::READS.stall, Limits::READS.stall.div_duration_f64(PAUSE) as usize + 10);
    let (slow, _) = server(move |_, _, to| {
        head(to, 206, bytes)?;
        (0..bytes).try_for_each(|_| to.write_all(b"x").map(|()| sleep(PAUSE)))
    });
    let (stalling, _) = server(|_, _, to| {
        head(to, 206, 8).and_then(|()| to.write_all(b"x"))?;
        to.read_exact(&mut [0])
    });
    let slow = with_keys(&slow, Limits { stall, ..PATIENT });
    let range = slow.get("o", 0..1 << 20);
    let stalling = with_keys(&stalling, Limits { stall: Duration::from_secs(1), ..PATIENT });
    assert!(reason(stalling.get("o", 0..1 << 20)).ends_with("has not answered for 1s"));
    assert_eq!(wait(range).unwrap(), "x".repeat(bytes));
}

#[test]
fn stuck_uploads_leave_reads_alone_and_dropping_one_closes_its_connection() {
    let (sender, stuck) = std::sync::mpsc::channel();
    let (url, _) = server(move |_, text, to| match text.starts_with("PUT") {
        true => sender.send(to.try_clone()?).map_err(io::Error::other),
        false => send(to, 206, "abc"),
    });
    let bucket = with_keys(&url, PATIENT);
    let uploads: Vec<_> = (0..100).map(|_| bucket.put("o", vec!["x".into()], None)).collect();
    let mut first = stuck.recv().unwrap();
    assert_eq!(wait(bucket.get("o", 0..3)).unwrap(), "abc");
    drop(uploads);
    first.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(first.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_direct_upload_passes_stuck_ones_and_has_its_checksum() {
    let (sender, stuck) = std::sync::mpsc::channel();
    let (url, seen) = server(move |_, text, to| match text.starts_with("PUT /b/p/stuck") {
        true => sender.send(to.try_clone()?).map_err(io::Error::other),
        false => send(to, 200, ""),
    });
    let bucket = with_keys(&url, PATIENT);
    let _uploads: Vec<_> = (0..PATIENT.requests_max).map(|_| bucket.put("stuck", vec!["x".into()], None)).collect();
    let _connections: Vec<_> = stuck.iter().take(PATIENT.requests_max).collect();
    wait(bucket.put_direct("o", "abc".into())).unwrap();
    let sent = seen.lock().unwrap().pop().unwrap();
    assert!(sent.contains("content-md5: kAFQmDzST7DWlj99KOF/cg==") && sent.ends_with("abc"), "{sent}");
}

/// Hedges go out at once.
const HASTY: Limits = Limits { hedge_after: (Duration::from_millis(1), Duration::from_millis(1)), ..PATIENT };

#[test]
fn an_upload_that_is_not_read_is_hedged_and_its_connection_does_not_keep_the_content() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let bucket = with_keys(&format!("http://{}", listener.local_addr().unwrap()), HASTY);
    // More than the sockets hold.
    let content: Arc<[u8]> = vec![b'x'; 12 << 20].into();
    let upload = bucket.put_direct("o", Bytes::from_owner(Arc::clone(&content)));
    let (_stuck, mut hedge) = (listener.accept().unwrap(), BufReader::new(listener.accept().unwrap().0));
    while hedge.read_line(&mut String::new()).unwrap() > 2 {}
    hedge.read_exact(&mut vec![0; content.len()]).unwrap();
    send(hedge.get_mut(), 200, "").unwrap();
    wait(upload).unwrap();
    assert_eq!((Arc::strong_count(&content), bucket.take_repeated_puts()), (1, vec!["o".to_owned()]));
}

#[test]
fn a_hedge_that_fails_or_hangs_too_is_followed_by_another() {
    for status in [Some(503), None] {
        let stuck = Mutex::new(Vec::new());
        let (url, _) = server(move |number, _, to| match (number, status) {
            (1, Some(status)) => send(to, status, ""),
            (0 | 1, _) => to.try_clone().map(|to| stuck.lock().unwrap().push(to)),
            _ => send(to, 206, "abc"),
        });
        assert_eq!(wait(with_keys(&url, HASTY).get("o", 0..3)).unwrap(), "abc");
    }
}

#[test]
fn a_silent_store_gets_only_the_hedges_that_were_saved_up() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let limits = Limits { stall: Duration::from_secs(1), requests_max: 24, ..HASTY };
    let bucket = with_keys(&format!("http://{}", listener.local_addr().unwrap()), limits);
    let reads: Vec<_> = (0..24).map(|_| bucket.get("o", 0..3)).collect();
    assert!(reads.into_iter().all(|read| wait(read).is_err()));
    assert!((1..=10 + 24 / 12).contains(&bucket.hedged_requests()), "{}", bucket.hedged_requests());
}

#[test]
fn a_replacement_leaves_what_another_writer_has_put_between() {
    let (bucket, seen) = scripted(&[(200, "old"), (412, &error("PreconditionFailed")), (200, "another's")]);
    assert_eq!(wait(bucket.replace("o", "new".into())), Ok(false));
    let seen = seen.lock().unwrap();
    assert!(seen.len() == 3 && seen[1].contains("if-match: \"e\""), "{seen:?}");
}

#[test]
fn cloud_credentials_come_from_the_service_that_the_variables_name_and_its_errors_are_not_the_stores() {
    let keys = r#"{"AccessKeyId":"lent","SecretAccessKey":"k","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;
    let (service, _) = server(move |number, _, to| match number {
        0 => send(to, 404, &error("NoSuchKey")),
        _ => send(to, 200, keys),
    });
    let (url, seen) = server(|_, _, to| send(to, 206, "abc"));
    let token = tempfile::NamedTempFile::new().unwrap();
    let variable = |name: &str| match name {
        "AWS_CONTAINER_CREDENTIALS_FULL_URI" | "AWS_EC2_METADATA_SERVICE_ENDPOINT" => Some(service.clone()),
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE" => Some(token.path().display().to_string()),
        _ => None,
    };
    let open = |credentials| S3::open(&config("s3://b", &url, credentials), "b", "", PATIENT, PATIENT, &variable);
    assert!(matches!(open(None), Err(OpenError::NoCredentials)));
    let bucket = open(Some(Credentials::Cloud)).unwrap();
    assert!(reason(bucket.get("o", 0..3)).starts_with("QUEEN_TIER_CLOUD_CREDENTIALS: cannot get keys"));
    assert_eq!(wait(bucket.get("o", 0..3)).unwrap(), "abc");
    assert!(seen.lock().unwrap()[0].contains("Credential=lent/"));
}

fn directory() -> (tempfile::TempDir, Arc<dyn Bucket>) {
    let root = tempfile::tempdir().unwrap();
    let bucket = open(&config(&format!("file://{}", root.path().display()), "", None), PATIENT, PATIENT).unwrap();
    (root, bucket)
}

#[test]
fn a_directory_keeps_objects_and_is_unavailable_when_it_is_missing() {
    let (root, bucket) = directory();
    assert_eq!(wait(bucket.list("f").try_concat()).unwrap(), []);
    wait(bucket.put("f/o", vec!["a longer one".into()], None)).unwrap();
    wait(bucket.put("f/o", vec!["ab".into(), "cd".into()], None)).unwrap();
    assert_eq!([1..3, 2..9, 4..9].map(|range| wait(bucket.get("f/o", range)).unwrap()), ["bc", "cd", ""]);
    let rivals: Vec<_> = (0..8).map(|_| bucket.create("owner", "x".into())).collect();
    assert_eq!(rivals.into_iter().map(wait).filter(|is_new| *is_new.as_ref().unwrap()).count(), 1);
    wait(bucket.delete(vec!["f/o".into(), "f/none".into()])).unwrap();
    assert_eq!(wait(bucket.get("f/o", 0..1)), Err(BucketError::NotFound));
    assert!(reason(bucket.get("../o", 0..1)).contains("no name of an object"));
    root.close().unwrap();
    for reason in [
        reason(bucket.get("f/o", 0..1)),
        reason(bucket.put("f/o", Vec::new(), None)),
        wait(bucket.list("f").try_concat()).unwrap_err().to_string(),
    ] {
        assert!(reason.ends_with("does not exist; create or mount it"), "{reason}");
    }
}

#[test]
fn a_partial_file_is_listed_once_its_writer_is_gone_and_is_deleted_with_its_object() {
    let (root, bucket) = directory();
    fs::create_dir(root.path().join("f")).unwrap();
    let writer = File::create(root.path().join("f/o.partial")).unwrap();
    writer.lock().unwrap();
    assert_eq!(wait(bucket.list("f").try_concat()).unwrap(), []);
    drop(writer);
    assert_eq!(wait(bucket.list("f").try_concat()).unwrap()[0].name, "f/o.partial");
    wait(bucket.delete(vec!["f/o".into()])).unwrap();
    assert_eq!(wait(bucket.list("f").try_concat()).unwrap(), []);
}
