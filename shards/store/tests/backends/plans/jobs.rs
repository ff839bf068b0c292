//! Every kind of job, each with the number of rows that it is about.

use std::sync::Arc;

use queen_contracts::{
    DurableUsage,
    queries::{
        reads::{
            CountLetters, FindEndedLeases, FindSegmentAt, FindTaggedLeases, FindTraces, GetCommitted, GetDepth,
            GetFirstJoin, GetLetters, GetMessage, GetQueue, GetSnapshot, HasSnapshot, ListChanged, ListGroups,
            ListIdle, ListLags, ListLeases, ListLetters, ListMessages, ListPartitionBytes, ListPositions, ListQueues,
            ListSlaQueues, ListSummaries, ListTopics, ListTraceNames, ListUnattended, ListUsage, MeasureSegments,
            MeasureStored, ScanLetterErrors, SelectLetters, SurveyPartitions,
        },
        writes::{AddUsage, TakeGroup},
    },
    survey::SurveyPage,
};
use queen_ids::TenantId;
use queen_model::{
    browse::{MessageAddress, MessageList},
    bundle::{Bundle, KeyChange, KeyExpectation, KeyExpiry, KeyWrite},
    groups::{GroupAction, GroupChange, GroupStep, PartitionPageKey, PositionsPage, SeekTarget},
    homes::LeaseTag,
    id::Uuid,
    kafka::{
        epochs::{LeaderEpochs, LogEnd, SuspectedLoss},
        groups::{CommittedOffset, GroupId, GroupJob, GroupWrite, OffsetWrite, Presence, Takeover},
        time::TimeTarget,
        transactions::{Decision, TransactionJob, TransactionState},
    },
    key::{KeyName, KeyRange},
    leases::LeaseFilter,
    letter::{LetterList, LetterPlace, LetterSelection},
    options::{Change, OptionsPatch, SLA},
    read::ChangedEntry,
    retention::{QueueName, RecordDeletion, Retain, Trim},
    row::{DeadLetter, PartitionRow},
    sharing::CatchUp,
    spans::{
        Span, Spans,
        shelf::{Shelf, ShelfRead, ShelfWrite, Shelved},
    },
    store::{Admin, Append, Batch, Create, Created, CursorWrite, Done, FirstPop, LeaseWrite, Load, Loaded, Work},
    summary::SummaryPage,
    trace::{NewTrace, Page, Trace, TraceFilter},
};

use super::{OTHERS, meter::Meter};
use crate::{
    mode::{NO_OLDER_BROKER, turn, turn_off_completely},
    rig::{TENANT, append, cursor, id, partition, queue},
    suite::{
        transactions::{group, named, offset, plain, row, staged},
        visibility::aborts,
    },
    tables::until_state,
};

const PAGE: Page = Page { offset: 0, limit: 10 };

/// The queue that the jobs work on.
struct Subject<'a> {
    meter: &'a Meter<'a>,
    name: Arc<str>,
    partitions: Vec<PartitionRow>,
    /// The number of partitions.
    width: u64,
}

/// Runs all jobs on a new queue with `width` partitions.
pub async fn run_all(meter: &Meter<'_>, name: &str, width: u64) {
    let created = create(meter, vec![queue(name)]).await;
    let [Created::Queue(row, _)] = &created[..] else { panic!("{created:?}") };
    let created = create(meter, (0..width).map(|index| partition(row.id, &index.to_string())).collect()).await;
    let partitions = created.into_iter().map(|created| match created {
        Created::Partition(row) => row,
        other => panic!("{other:?}"),
    });
    let subject = Subject { meter, name: name.into(), partitions: partitions.collect(), width };
    let letters = subject.batches().await;
    subject.letters(&letters).await;
    subject.bundles(letters).await;
    subject.keys().await;
    super::timers::run_all(meter, name, width).await;
    subject.loads().await;
    subject.reads().await;
    subject.one_of_many_partitions().await;
    subject.groups().await;
    subject.kafka_groups().await;
    subject.facade_keys().await;
    subject.kafka_transactions().await;
    subject.markers().await;
    subject.notes().await;
    subject.traces().await;
    subject.whole_tables().await;
    subject.starts().await;
    subject.long_log().await;
    subject.rewrite().await;
    subject.removals().await;
}

pub async fn create(meter: &Meter<'_>, creates: Vec<Create>) -> Vec<Created> {
    let done = meter.work(creates.len() as u64, Work::Create(creates)).await;

    let Done::Created(created) = done else { panic!("{done:?}") };
    created
}

fn key(key: &str) -> KeyName {
    KeyName { namespace: "n".into(), key: key.into() }
}

fn put(name: &str) -> KeyWrite {
    let change = KeyChange::Put { value: b"1"[..].into(), expiry: KeyExpiry::Never };
    KeyWrite { tenant: TENANT, name: key(name), expect: KeyExpectation::Any, change }
}

fn letter(partition: &PartitionRow) -> DeadLetter {
    DeadLetter {
        id: id(),
        partition: partition.id,
        offset: 0,
        group: "g".into(),
        transaction_id: "t".into(),
        error: String::new(),
        retries: 0,
        record: Vec::new(),
        encrypted_in: None,
    }
}

fn selection(queue: &str, partition: Option<&str>, ids: Option<Vec<Uuid>>) -> LetterSelection {
    let (queue, partition, after) = (queue.into(), partition.map(Arc::from), LetterPlace::default());
    LetterSelection { tenant: TENANT, queue, partition, group: None, ids, after, until_us: None }
}

fn messages(queue: &str, partition: Option<&str>) -> ListMessages {
    ListMessages {
        list: MessageList {
            tenant: TENANT,
            queue: Some(queue.into()),
            partition: partition.map(Arc::from),
            namespace: None,
            task: None,
            status: None,
            from_us: Some(0),
            to_us: None,
            skip: 0,
            limit: 10,
            clearance: Default::default(),
        },
    }
}

fn change(queue: Option<&str>, after: Option<&str>, limit: u64, action: GroupAction) -> Admin {
    let change = GroupChange { tenant: TENANT, group: "g".into(), queue: queue.map(Arc::from), action };
    Admin::Group(GroupStep { change, after: after.map(Arc::from), limit: limit as u32 })
}

impl Subject<'_> {
    fn each<T>(&self, part: impl FnMut(&PartitionRow) -> T) -> Vec<T> {
        self.partitions.iter().map(part).collect()
    }

    fn queue(&self) -> Uuid {
        self.partitions[0].queue
    }

    /// The size of a job that passes all segments, of which each partition has seven in the end.
    fn all_segments(&self) -> u64 {
        2 * self.width
    }

    /// Returns the ids of the dead letters that it writes.
    async fn batches(&self) -> Vec<Uuid> {
        let commit = async |batch| self.meter.work(self.width, Work::Commit(batch)).await;
        // The second one is left out, and looked for.
        for _ in 0..2 {
            commit(Batch { appends: self.each(|row| append(row, 0, 1)), ..Batch::default() }).await;
        }
        commit(Batch { cursors: self.each(|row| cursor(row, "g", 0)), may_be_cached: true, ..Batch::default() }).await;
        let lease = Some(LeaseWrite { id: self.queue(), floor_us: 0, for_us: 600_000_000, length_us: None });
        let moved = |row: &PartitionRow| CursorWrite { expect: Some(1), version: 2, lease, ..cursor(row, "g", 1) };
        let dead: Vec<_> = self.each(letter).into_iter().enumerate().collect();
        let letters = dead.iter().map(|(_, letter)| letter.id).collect();
        commit(Batch {
            appends: self.each(|row| append(row, 1, 2)),
            cursors: self.each(moved),
            dead,
            ..Batch::default()
        })
        .await;
        self.shelves().await;
        // These would pass their own ids.
        for cursors in [Vec::new(), self.each(|row| CursorWrite { expect: Some(-1), ..cursor(row, "g", 0) })] {
            let appends = self.each(|row| Append { base: 0, next: 1, ..append(row, 1, 2) });
            commit(Batch { movable: (0..appends.len()).collect(), appends, cursors, ..Batch::default() }).await;
        }
        letters
    }

    /// Puts two messages on a shelf in each partition, and takes one back.
    async fn shelves(&self) {
        let shelf = |row: &PartitionRow| Shelf {
            id: -row.number.cast_signed(),
            revision: 1,
            messages: 2,
            first: 0,
            removed_end: 0,
            due_us: 1,
        };
        let message = |offset| Shelved { offset, due_us: 1, failures: 1, expiries: 0 };
        for (is_new, put, taken) in [(true, vec![message(0), message(1)], vec![]), (false, vec![], vec![1])] {
            let cursors = self.each(|row| {
                let spans = Spans::NONE.followed_by(&[], Some(shelf(row)));
                let (expect, version) = if is_new { (None, shelf(row).id) } else { (Some(shelf(row).id), 1) };
                CursorWrite { expect, version, run_end: 2, spans, ..cursor(row, "shelving", 0) }
            });
            let writes = self.each(|row| ShelfWrite { shelf: shelf(row).id, put: put.clone(), taken: taken.clone() });
            let shelves = writes.into_iter().enumerate().collect();
            self.meter.work(self.width, Work::Commit(Batch { cursors, shelves, ..Batch::default() })).await;
        }
        let (partition, group) = (self.partitions[0].id, Arc::<str>::from("shelving"));
        // The second has all the other rows.
        for shelf in [shelf(&self.partitions[0]), Shelf { id: 0, ..shelf(&self.partitions[0]) }] {
            let read = ShelfRead {
                partition,
                group: group.clone(),
                shelf,
                from: 2,
                until_us: i64::MAX,
                limit: 3,
                offsets: vec![9],
            };
            self.meter.load(5, Load::Shelf(read.into())).await;
        }
        let change = GroupChange {
            tenant: TENANT,
            group,
            queue: Some(Arc::clone(&self.name)),
            action: GroupAction::Delete { registration: true },
        };
        self.meter.admin(self.width, Admin::Group(GroupStep { change, after: None, limit: 1 })).await;
        self.meter.admin(100, Admin::Prune { limit: 100 }).await;
    }

    async fn letters(&self, letters: &[Uuid]) {
        self.meter
            .query(self.width, ScanLetterErrors { selection: selection(&self.name, None, None), limit: 500 })
            .await;
        for ids in [None, Some(letters.to_vec())] {
            let selection = selection(&self.name, None, ids);
            let page = SelectLetters { selection: selection.clone(), limit: 1000, max_bytes: None, is_step: false };
            self.meter.query(self.width, page).await;
            self.meter.query(self.width, CountLetters { selection, limit: 1000 }).await;
        }
        for queue in [None, Some(Arc::clone(&self.name))] {
            let list = LetterList {
                tenant: TENANT,
                queue,
                group: None,
                after: None,
                skip: 0,
                limit: 9,
                max_bytes: 99,
                clearance: Default::default(),
            };
            self.meter.query(self.width, ListLetters { list }).await;
        }
    }

    /// Bundles with parts of all kinds. First they are all rejected, then they are all written.
    async fn bundles(&self, letters: Vec<Uuid>) {
        for expect in [KeyExpectation::Version(1), KeyExpectation::Any] {
            let bundle = |(row, old): (&PartitionRow, &Uuid)| Bundle {
                appends: vec![append(row, 2, 3)],
                cursors: vec![
                    CursorWrite { expect: Some(2), version: 3, ..cursor(row, "g", 2) },
                    CursorWrite { run_end: 3, spans: Spans::new(&[Span::new(2..3)]), ..cursor(row, "h", 2) },
                ],
                dead: vec![(0, letter(row))],
                keys: vec![KeyWrite { expect, ..put(&format!("m-{}", row.name)) }],
                timers: Vec::new(),
                states: Vec::new(),
                letters: vec![*old],
                receipts: vec![(TENANT, id())],
            };
            let bundles = self.partitions.iter().zip(&letters).map(bundle).collect();
            self.meter.work(self.width, Work::Bundles(bundles)).await;
        }
    }

    async fn keys(&self) {
        let names: Vec<_> = (0..self.width * 64 / 5).map(|number| format!("k-{number}")).collect();
        for _ in 0..2 {
            let bundle =
                |names: &[String]| Bundle { keys: names.iter().map(|name| put(name)).collect(), ..Bundle::default() };
            self.meter.work(names.len() as u64, Work::Bundles(names.chunks(256).map(bundle).collect())).await;
        }
        let prolonged = self.each(|partition| {
            let name = key(&format!("permit-{}", partition.name));
            let (value, expires_us) = (b"1"[..].into(), Some(1));
            let row =
                queen_model::key::KeyRow { key: Arc::clone(&name.key), value, version: 1, expires_us, updated_us: 1 };
            let change = KeyChange::Prolong { row, for_us: 3_600_000_000 };
            KeyWrite { tenant: TENANT, name, expect: KeyExpectation::Any, change }
        });
        self.meter.work(self.width, Work::Bundles(vec![Bundle { keys: prolonged, ..Bundle::default() }])).await;
        self.meter.load(self.width, Load::Keys(self.each(|row| (TENANT, key(&row.name))))).await;
        for (prefix, after) in [("k", None), ("a", Some("a9")), ("b", None), ("a1999", None), ("\u{10ffff}", None)] {
            let (prefix, after) = (prefix.into(), after.map(Arc::from));
            let range = KeyRange { namespace: "n".into(), prefix, after, limit: 10, keys_only: false };
            self.meter.load(10, Load::KeyPage { tenant: TENANT, range, max_bytes: 1000 }).await;
        }
        self.meter.load(1, Load::Receipt(TENANT, id())).await;
    }

    async fn loads(&self) {
        let (queue, partition) = (self.queue(), self.partitions[0].id);
        for load in [
            Load::Queue { tenant: TENANT, name: Arc::clone(&self.name) },
            Load::PartitionById(partition),
            Load::Partitions { queue, after: 0, limit: 5 },
            Load::Candidates { queue, group: "g".into(), numbers: vec![0..=0, 1..=i64::MAX.cast_unsigned()], limit: 5 },
            Load::Pending { queue, span: queen_model::bound::Span::ALL, limit: 5 },
            Load::Group { queue, group: "g".into() },
            Load::Cursor { partition, group: "g".into() },
            Load::Segments { partition, from: 0, max_bytes: 10_000, limit: 3 },
            Load::Indexes { partition, since_us: i64::MAX, below: 3 },
            Load::OffsetAt { partition, stamp_us: i64::MAX },
            Load::Aborted { partition, from: 0 },
            Load::Tails { partition, below: 3 },
            Load::CatchUp(Box::new(CatchUp {
                partition,
                end: 1,
                with_ids: true,
                with_tails: true,
                groups: vec!["g".into()],
                segments_from: Some(0),
            })),
            Load::KafkaMembers(GroupId { tenant: TENANT, name: "g".into() }),
        ] {
            self.meter.load(1, load).await;
        }
    }

    async fn reads(&self) {
        let (tenant, queue, partition) = (TENANT, || Arc::clone(&self.name), self.partitions[0].id);
        let entries = vec![ChangedEntry { queue: queue(), since_us: Some(0), after: 0, limit: 1000 }];
        let after = PartitionPageKey { queue: queue(), partition: 0 };
        self.meter.query(self.width, GetQueue { tenant, queue: queue(), max_bytes: usize::MAX }).await;
        self.meter.query(self.width, GetDepth { tenant, queue: queue(), group: None, max_bytes: usize::MAX }).await;
        self.meter
            .query(self.width, GetDepth { tenant, queue: queue(), group: Some("new".into()), max_bytes: usize::MAX })
            .await;
        self.meter
            .query(self.width, ListLags { tenant, queue: Some(queue()), limit: 10, clearance: Default::default() })
            .await;
        self.meter.query(self.width, ListChanged { tenant, entries }).await;
        let filter = LeaseFilter { tenant, queue: queue(), limit: 10, ..LeaseFilter::default() }.into();
        self.meter.query(self.width, ListLeases { filter, after: 0, limit: 10 }).await;
        let tags = vec![LeaseTag::of(Uuid::default())];
        self.meter.query(self.width, FindTaggedLeases { tenant, queue: queue(), group: "g".into(), tags }).await;
        self.meter
            .query(self.width, ListPositions { page: PositionsPage { tenant, group: None, after, limit: 10 } })
            .await;
        self.meter
            .query(
                self.width,
                ListSummaries {
                    page: SummaryPage {
                        tenant,
                        namespace: None,
                        task: None,
                        page: Page { offset: 0, limit: 1 },
                        clearance: Default::default(),
                    },
                },
            )
            .await;
        self.meter.query(self.width, messages(&self.name, None)).await;
        self.meter.query(self.width, ListTopics { tenant, id: Some(self.queue()) }).await;
        self.meter.query(self.width, FindSegmentAt { partition, target: TimeTarget::From(1) }).await;
        self.meter.query(self.width, FindSegmentAt { partition, target: TimeTarget::Latest }).await;
        self.meter.query(self.width, ListPartitionBytes { queue: self.queue() }).await;
        let page =
            SurveyPage { after: (self.queue(), 0), limit: self.width as u32, measured: vec![TENANT], only: None };
        self.meter.query(self.width, SurveyPartitions { page: page.clone() }).await;
        self.meter
            .query(self.width, SurveyPartitions { page: SurveyPage { only: Some(vec![self.queue()]), ..page } })
            .await;
        self.meter.query(10, MeasureSegments { from: (self.queue(), 0, 0), limit: 10 }).await;
        self.meter.query(1, ListSlaQueues { after: Default::default(), limit: 10 }).await;
        self.meter.query(1, AddUsage { used: vec![(TENANT, DurableUsage::default())] }).await;
        self.meter.query(10, ListUsage { after: Some(TenantId([0xf0; 16])), limit: 10 }).await;
        let configure = Admin::Configure { id: id(), must_exist: false, tenant, name: queue(), patch: Box::default() };
        self.meter.admin(1, configure).await;
    }

    /// Jobs for one partition of the queue that has thousands, and for one of thousands of dead letters.
    async fn one_of_many_partitions(&self) {
        let rig = self.meter.rig;
        let queue = match rig.load(Load::Queue { tenant: TENANT, name: "wide".into() }).await {
            Loaded::Queue(Some((row, _))) => row.id,
            _ => self.queue(),
        };
        self.meter.load(1, Load::Partition { queue, name: "999".into() }).await;
        for (name, at_us) in [("", Some(1)), ("wide", None)] {
            let pop =
                FirstPop { tenant: TENANT, group: "new".into(), queue: name.into(), filter: [None, None], scope: 1 };
            create(self.meter, vec![Create::FirstPop(pop, at_us)]).await;
        }
        let group = Create::Group { queue, group: "new".into(), mode: "all".into(), from_us: None, conflation: false };
        let created = create(self.meter, vec![partition(queue, "2"), partition(queue, &self.name), group]).await;
        let Created::Partition(row) = &created[0] else { panic!("{created:?}") };
        let message = MessageAddress { tenant: TENANT, partition: row.id, transaction_id: "999".into() };
        self.meter.query(1, GetLetters { message: message.clone() }).await;
        self.meter
            .query(1, GetMessage { address: MessageAddress { partition: self.partitions[0].id, ..message } })
            .await;
        self.meter.query(1, messages("wide", Some(&self.name))).await;
        self.meter.query(1, CountLetters { selection: selection("wide", Some("999"), None), limit: 10 }).await;
        self.meter.query(10, CountLetters { selection: selection("wide", None, None), limit: 10 }).await;
        self.meter.query(10, ScanLetterErrors { selection: selection("wide", None, None), limit: 10 }).await;
        let seek = GroupAction::Seek { partition: Some("999".into()), to: SeekTarget::End };
        self.meter.admin(1, change(Some("wide"), None, 1, seek)).await;
    }

    async fn groups(&self) {
        let seek = GroupAction::Seek { partition: None, to: SeekTarget::Time(i64::MAX) };
        self.meter.admin(self.width, change(Some(&self.name), None, 1, seek)).await;
        self.meter
            .admin(self.width, change(None, Some("other-5"), self.width, GroupAction::StartFrom(5, Default::default())))
            .await;
        let delete = || GroupAction::Delete { registration: true };
        self.meter.admin(self.width, change(None, Some("other-7"), self.width, delete())).await;
        self.meter.admin(self.width, change(Some(&self.name), None, 1, delete())).await;
    }

    /// A group that a facade has committed for, from its first view to its deletion.
    async fn facade_keys(&self) {
        let group = GroupId { tenant: TENANT, name: "facade".into() };
        let keys = self.each(|row| {
            let key = format!("qk:group:facade:{}:{}", self.name, row.name);
            let value = if row.name.ends_with('1') { r#"{"offset":null}"# } else { r#"{"offset":1}"# };
            KeyWrite {
                tenant: TENANT,
                name: KeyName { namespace: "queen-kafka".into(), key: key.into() },
                expect: KeyExpectation::Any,
                change: KeyChange::Put { value: value.as_bytes().into(), expiry: KeyExpiry::Never },
            }
        });
        self.meter.work(self.width, Work::Bundles(vec![Bundle { keys, ..Bundle::default() }])).await;
        let (after, limit) = (PartitionPageKey { queue: Arc::clone(&self.name), partition: 0 }, self.width as u32);
        self.meter
            .query(self.width, ListPositions { page: PositionsPage { tenant: TENANT, group: None, after, limit } })
            .await;
        self.meter
            .query(
                self.width,
                SurveyPartitions { page: SurveyPage { after: (self.queue(), 0), limit, measured: vec![], only: None } },
            )
            .await;
        let retain = Retain {
            queue: self.queue(),
            after: 0,
            age_us: None,
            consumed_age_us: Some(i64::MAX / 2),
            letter_age_us: None,
            limit,
        };
        self.meter.admin(self.width, Admin::Retain(retain)).await;
        self.meter.load(self.width, Load::FacadeUse(group.clone())).await;
        self.meter.query(self.width, GetCommitted { group: group.clone(), queue: Some(self.queue()) }).await;
        // Like a read of all offsets, it looks for the group on each queue of the tenant.
        self.meter.admin(OTHERS, Admin::KafkaGroups(Arc::new(GroupJob::Adopt(group.clone())))).await;
        let action = GroupAction::Delete { registration: true };
        let change = GroupChange { tenant: TENANT, group: group.name, queue: Some(Arc::clone(&self.name)), action };
        self.meter.admin(self.width, Admin::Group(GroupStep { change, after: None, limit: 1 })).await;
    }

    /// A commit for many partitions of one topic, and for as many topics.
    async fn kafka_groups(&self) {
        let run = async |items, job| self.meter.admin(items, Admin::KafkaGroups(Arc::new(job))).await;
        let group = GroupId { tenant: TENANT, name: "kafka".into() };
        let topics = create(self.meter, self.each(|row| queue(&format!("{}-{}", self.name, row.name)))).await;
        for offset in [Some(CommittedOffset::bare(1)), None] {
            let mut offsets = self.each(|row| {
                let index = row.name.parse().expect("a number");
                OffsetWrite { queue: row.queue, index, partition: Some(row.id), offset: offset.clone() }
            });
            offsets.extend(topics.iter().map(|topic| {
                let Created::Queue(row, _) = topic else { panic!("{topic:?}") };
                OffsetWrite { queue: row.id, index: 0, partition: None, offset: Some(CommittedOffset::bare(0)) }
            }));
            let (group, presence) = (group.clone(), Presence::default());
            let write =
                GroupWrite { group, fence: Some(1), presence, renews_presence: true, snapshot: Some(vec![1]), offsets };
            run(self.width, GroupJob::Write(write.clone())).await;
            // A few cursors alone have a statement of their own.
            let offsets = vec![OffsetWrite { offset: Some(CommittedOffset::bare(2)), ..write.offsets[0].clone() }];
            run(1, GroupJob::Write(GroupWrite { snapshot: None, offsets, ..write })).await;
        }
        run(self.width, GroupJob::Offsets(group.clone(), Some(vec![self.queue()]))).await;
        let after = Some(GroupId { tenant: TENANT, name: "other-99".into() });
        self.meter.query(1, GetSnapshot { group: group.clone() }).await;
        self.meter.query(1, HasSnapshot { group: group.clone() }).await;
        self.meter.query(1, GetFirstJoin { group: group.clone() }).await;
        let _either = self
            .meter
            .query(1, TakeGroup { takeover: Takeover { group: group.clone(), fence: Some(1), by: "a".into() } })
            .await;
        self.meter.query(10, ListUnattended { after: after.clone(), or_taken_by: Some("a".into()) }).await;
        self.meter.query(10, ListIdle { after, with_offsets_us: Some(0), without_offsets_us: i64::MAX / 2 }).await;
        // No index finds the registrations of a group, so these look at each queue once.
        run(OTHERS, GroupJob::Offsets(group, None)).await;
        self.meter.query(OTHERS, ListGroups { tenant: TENANT, name: None }).await;
        self.meter.query(OTHERS, ListGroups { tenant: TENANT, name: Some("kafka".into()) }).await;
        self.meter.query(OTHERS, ListIdle { after: None, with_offsets_us: None, without_offsets_us: 0 }).await;
    }

    /// As many transactions as partitions, each with an offset of the group `g`. One has offsets of another group too.
    async fn kafka_transactions(&self) {
        let run = async |items, job| self.meter.admin(items, Admin::KafkaTransactions(Arc::new(job))).await;
        let for_group = async |items, job| self.meter.admin(items, Admin::KafkaGroups(Arc::new(job))).await;
        let names = self.each(|row| format!("{}-{:0>3}", self.name, row.name));
        let offsets = self.each(|row| OffsetWrite { index: row.name.parse().expect("a number"), ..offset(row, 2) });
        for (expect, version) in [(None, 1), (Some(1), 2)] {
            let writes = names.iter().map(|name| row(name, expect, version, TransactionState::Open));
            run(self.width, TransactionJob::Write(writes.collect())).await;
        }
        run(self.width, TransactionJob::Read(names.iter().map(|name| named(name)).collect())).await;
        for (name, group) in [(&names[0], "kafka"), (&names[0], "g"), (&names[names.len() - 1], "g")] {
            for_group(self.width, GroupJob::Stage(staged(name, group, offsets.clone()))).await;
        }
        for_group(self.width, GroupJob::Unstable(group("g"))).await;
        for_group(self.width, GroupJob::Write(plain(offsets[..offsets.len() / 2].to_vec()))).await;
        let ends = names.iter().map(|name| (named(name), 1, Decision::Commit));
        run(self.width, TransactionJob::EndOffsets(ends.collect())).await;
        run(self.width, TransactionJob::Unfinished).await;
        run(10, TransactionJob::List(TENANT, Some("other-99".into()))).await;
        let writes = names.iter().map(|name| row(name, Some(2), 3, TransactionState::Ended(Decision::Commit)));
        run(self.width, TransactionJob::Write(writes.collect())).await;
    }

    /// Segments that abort transactions: alone, with cursors, and in a bundle.
    async fn markers(&self) {
        let appends = |base| self.each(|row| aborts(row, base, base + 1));
        let cursors = self.each(|row| cursor(row, "markers", 0));
        for work in [
            Work::Commit(Batch { appends: appends(3), ..Batch::default() }),
            Work::Commit(Batch { appends: appends(4), cursors, ..Batch::default() }),
            Work::Bundles(vec![Bundle { appends: appends(5), ..Bundle::default() }]),
        ] {
            self.meter.work(self.width, work).await;
        }
    }

    /// What the log stores by itself.
    async fn notes(&self) {
        self.meter.admin(1, Admin::NoteQueueMode(vec![self.queue()])).await;
        let ends = vec![LogEnd { next: u64::MAX, stamp_us: i64::MAX / 2 }];
        let loss = SuspectedLoss { partition: "0".into(), ends, epochs: LeaderEpochs::default(), restart_us: 0 };
        self.meter.admin(1, Admin::BeginEpochs(self.queue(), vec![(id(), loss)])).await;
        self.meter.query(self.width, ListTopics { tenant: TENANT, id: Some(self.queue()) }).await;
    }

    async fn traces(&self) {
        let (tenant, partition) = (TENANT, self.partitions[0].id);
        // The next number is one at which the store checks whether there are too many.
        self.meter.rig.sql("SELECT setval('@trace_number_seq', nextval('@trace_number_seq') | 255)");
        let names = vec![Arc::clone(&self.name)];
        let trace =
            Trace { partition, transaction_id: "t".into(), group: None, event: "info".into(), names, data: [].into() };
        self.meter.admin(OTHERS, Admin::Trace(Arc::new(NewTrace { id: id(), tenant, trace }))).await;
        let of_message = TraceFilter::Message { partition, transaction_id: "t".into() };
        for filter in [of_message, TraceFilter::Name(Arc::clone(&self.name))] {
            self.meter
                .query(
                    1,
                    FindTraces { tenant, filter, page: PAGE, max_bytes: usize::MAX, clearance: Default::default() },
                )
                .await;
        }
        self.meter
            .query(1, ListTraceNames { tenant: TenantId([9; 16]), page: PAGE, clearance: Default::default() })
            .await;
        self.meter.query(OTHERS, ListTraceNames { tenant, page: PAGE, clearance: Default::default() }).await;
    }

    /// Jobs that read a table from end to end. They must do so only once.
    async fn whole_tables(&self) {
        let (tenant, lease) = (TENANT, id());
        let row = &self.partitions[0];
        let leased = CursorWrite {
            lease: Some(LeaseWrite { id: lease, floor_us: 0, for_us: 600_000_000, length_us: None }),
            ..cursor(row, "leased", 0)
        };
        self.meter.work(1, Work::Commit(Batch { cursors: vec![leased], ..Batch::default() })).await;
        for load in [
            Load::Discover {
                tenant,
                namespace: Some("ns".into()),
                task: None,
                group: "g".into(),
                from: "".into(),
                limit: 10_000,
            },
            Load::RetentionQueues { after: Uuid::default() },
            Load::TopicsWithRetentionBytes { after: Uuid::default() },
            Load::Lease { tenant, lease, among: Vec::new() },
            Load::Changed { since_us: 0, limit: 10_000, queues: None },
            Load::Changed { since_us: 0, limit: 10_000, queues: Some(vec![row.queue]) },
        ] {
            self.meter.load(OTHERS, load).await;
        }
        self.meter.admin(OTHERS, Admin::Extend { tenant, lease, among: Vec::new(), for_us: 1 }).await;
        self.meter.query(1, FindEndedLeases { leases: vec![(lease, row.id)] }).await;

        let among = vec![(row.id, "leased".into())];
        self.meter.load(1, Load::Lease { tenant, lease, among: among.clone() }).await;
        self.meter.admin(1, Admin::Extend { tenant, lease, among, for_us: 1 }).await;
        self.meter
            .query(OTHERS, ListQueues { tenant, after: None, max_bytes: usize::MAX, clearance: Default::default() })
            .await;
        self.meter.query(OTHERS, ListTopics { tenant, id: None }).await;
        self.meter.query(OTHERS, MeasureStored { tenant, after: None }).await;
    }

    async fn limit_size(&self, name: &str, bytes: i64) {
        let mut patch = Box::new(OptionsPatch { retention_bytes: Change::Set(bytes), ..OptionsPatch::default() });
        // With a target, the jobs also read what the groups miss.
        patch.topic.configs.push((SLA.into(), Some("99% within 1s".into())));
        self.meter
            .admin(1, Admin::Configure { id: id(), must_exist: false, tenant: TENANT, name: name.into(), patch })
            .await;
    }

    async fn starts(&self) {
        let mut partitions = self.each(|row| row.id);
        partitions.sort_unstable();
        let starts = partitions.iter().map(|&id| (id, 2)).collect();
        self.limit_size(&self.name, 20).await;
        self.meter.admin(self.all_segments(), Admin::Trim(Trim { queue: self.queue(), partitions, limit: 40 })).await;
        let queue = QueueName { id: self.queue(), tenant: TENANT, name: Arc::clone(&self.name) };
        self.meter.admin(self.width, Admin::DeleteRecords(Arc::new(RecordDeletion { queue, starts }))).await;
    }

    /// Steps of retention in the queue with thousands of partitions, one of which has thousands of segments.
    async fn long_log(&self) {
        let (meter, rig) = (self.meter, self.meter.rig);
        let Loaded::Queue(Some((wide, _))) = rig.load(Load::Queue { tenant: TENANT, name: "wide".into() }).await else {
            return;
        };
        let Loaded::Partition(Some(long)) = rig.load(Load::Partition { queue: wide.id, name: "2".into() }).await else {
            return;
        };
        self.limit_size("wide", 1).await;
        let step = Admin::Trim(Trim { queue: wide.id, partitions: vec![long.id], limit: 5000 });
        meter.admin(OTHERS, step.clone()).await;
        meter.admin(1, step).await;
        let (age_us, consumed_age_us) = (Some(1 << 50), Some(1 << 50));
        let step =
            Retain { queue: wide.id, after: long.number - 1, age_us, consumed_age_us, letter_age_us: None, limit: 100 };
        meter.admin(100, Admin::Retain(step)).await;
        // None of its thousands of dead letters is that old. Then all are, and a step takes a few.
        for letter_age_us in [Some(i64::MAX / 2), Some(i64::MIN / 2)] {
            let step =
                Retain { queue: wide.id, after: 0, age_us: None, consumed_age_us: None, letter_age_us, limit: 10 };
            meter.admin(10, Admin::Retain(step)).await;
        }
    }

    /// Turning the feature off takes the bodies through every step of the upkeep. Its statements count for the next job.
    async fn rewrite(&self) {
        let (meter, rig) = (self.meter, self.meter.rig);
        turn_off_completely(rig).await;
        meter.query(6 * self.width, turn(true)).await.expect(NO_OLDER_BROKER);
        until_state(rig, 1, "open").await;
        let appends = self.each(|row| append(row, 6, 7));
        meter.work(self.width, Work::Commit(Batch { appends, ..Batch::default() })).await;
    }

    async fn removals(&self) {
        let (meter, rig) = (self.meter, self.meter.rig);
        let step = Retain {
            queue: self.queue(),
            after: 0,
            age_us: Some(0),
            consumed_age_us: Some(0),
            letter_age_us: Some(0),
            limit: 1000,
        };
        meter.admin(self.width, Admin::Retain(step)).await;
        meter.admin(self.all_segments(), Admin::Reclaim { limit: 1000 }).await;
        rig.sql(
            "UPDATE @partition SET removable_us = 0 WHERE removable_us > 0;
            UPDATE @trace SET created_us = 0 WHERE number IN (SELECT number FROM @trace ORDER BY number LIMIT 100);
            UPDATE @key_value SET expires_us = 0 WHERE key LIKE 'm-%';
            INSERT INTO @dropped_partition SELECT gen_random_uuid(), 9e18 FROM generate_series(1, 50)",
        );
        meter.admin(self.all_segments(), Admin::Reclaim { limit: 1000 }).await;
        meter.admin(1, Admin::Reclaim { limit: 1000 }).await;
        meter.admin(self.width, Admin::Prune { limit: self.width as u32 }).await;
        // Not earlier, or a periodic round of housekeeping could remove them during a smaller job.
        rig.sql("UPDATE @dropped_partition SET dropped_us = 0 WHERE dropped_us = 9e18");
        // An index also has the dead versions of the partitions' rows, one for each change above.
        meter.admin(2 * self.width, Admin::Delete { tenant: TENANT, name: Arc::clone(&self.name) }).await;
        // Housekeeping follows by itself, and its statements count for the next job.
        rig.until_count("SELECT count(*) FROM @dropped_partition WHERE dropped_us = 0", 0).await;
        rig.sql("DELETE FROM @dropped_partition");
        meter.admin(self.width, Admin::Prune { limit: 1 }).await;
    }
}
