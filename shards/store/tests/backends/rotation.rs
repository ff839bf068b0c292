//! The writes of key rotation in a database that another broker rotates too.

use queen_contracts::queries::writes::RegisterSeal;
use queen_model::encryption::{KeyId, KeyTable};
use queen_storage::{
    bodies::replace::Replacement,
    encryption::ListedKey,
    queries::{ReadSegments, ReplaceSegments, RetireSeal},
};

use crate::rig::Rig;

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_write_keeps_its_key_listed_and_fails_once_that_is_retired() {
    Rig::on_postgres(async |rig| {
        let partition = rig.partition("q").await;
        rig.append(&partition, 0, 3).await.expect("it is stored");
        let (queue, key) = (partition.queue, KeyId::of(7).expect("not 0"));
        let list = || rig.query(RegisterSeal { seal: Some(key), known: vec![key], queues: vec![queue] });
        let read = async || rig.query(ReadSegments { partition: partition.id, offsets: 0..3 }).await.remove(0);
        let write = async || {
            let segment = read().await;
            let rows = vec![Replacement::of_body(&segment, segment.row.data.clone())];
            let key = Some(ListedKey { queue, key });
            rig.database.query(ReplaceSegments { partition: partition.id, claim: None, key, rows }).await
        };
        let retire = async |mut table: KeyTable| {
            rig.query(RetireSeal { row: table.rows.remove(0), started_us: table.now_us, server: table.server }).await;
            rig.count("SELECT count(*) FROM @queue_key") == 0
        };

        let before_the_write = list().await;
        assert_eq!(write().await, Ok(true));
        assert!(!retire(before_the_write).await);
        assert!(retire(list().await).await);

        let version = read().await.version;
        let failure = write().await.expect_err("the key is not listed");
        assert!(failure.to_string().contains("retired the key"), "{failure}");
        assert_eq!(read().await.version, version);
    });
}
