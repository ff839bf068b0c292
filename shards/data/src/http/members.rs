//! Reports that a handler needs of every member of the cluster.
//!
//! A [`Question`] and its report travel as JSON over the peer links, which only members can open. The asking broker checks
//! the client's rights. Members may run different releases, so a field that is added later needs a default.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, BufWriter},
    rc::Rc,
    sync::Arc,
    time::Instant,
};

use futures_util::future::{LocalBoxFuture, join, join_all};
use queen_coop as coop;
use queen_ids::TenantId;
use queen_runtime as rt;
use queen_wire::{
    json::write::member,
    peer::{Answer, Refusal, ReportAsk},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::durable::WhoHolds;
use super::observe::{LiveQuery, RatesQuestion, ShareQuestion, SlowQuestion};
pub(crate) use crate::peers::Missing;
use crate::{
    http::handler::{ApiError, Code, Edge, append_array},
    http::observe::KeepSlas,
    peers::{Reporter, peer_refusal},
    shard::live::slow::WaitQuestion,
};

/// The largest report.
const REPORT_BYTES_MAX: usize = 8 << 20;

/// Writing or parsing this much JSON takes about one unit of a turn's budget.
const UNIT_BYTES: usize = 64;

/// What one broker asks the others.
pub(crate) trait Question: Serialize + DeserializeOwned + 'static {
    /// Its name on the wire. [`Edge::answer_member`] has an arm for it.
    const KIND: &str;

    type Report: Serialize + DeserializeOwned + Send;

    /// Makes this broker's report. It runs on any shard, and is dropped at the deadline.
    async fn answer(self, edge: &Rc<Edge>, tenant: TenantId) -> Result<Self::Report, ApiError>;
}

/// A member, and its report or the reason why there is none.
pub(crate) struct MemberReport<R> {
    pub(crate) id: Arc<str>,
    pub(crate) http_addr: Arc<str>,
    pub(crate) is_self: bool,
    pub(crate) report: Result<R, Missing>,
}

/// A report as it is sent.
#[derive(Serialize, Deserialize)]
struct Envelope<R> {
    report: R,
    /// The addresses of the members that the sender has lost, by id. A broker that started later has never seen them.
    lost: BTreeMap<String, String>,
}

impl Reporter for Edge {
    fn answer_member(self: Rc<Self>, tenant: TenantId, ask: ReportAsk) -> LocalBoxFuture<'static, Answer> {
        match &*ask.kind {
            LiveQuery::KIND => Box::pin(serve::<LiveQuery>(self, tenant, ask)),
            ShareQuestion::KIND => Box::pin(serve::<ShareQuestion>(self, tenant, ask)),
            RatesQuestion::KIND => Box::pin(serve::<RatesQuestion>(self, tenant, ask)),
            SlowQuestion::KIND => Box::pin(serve::<SlowQuestion>(self, tenant, ask)),
            WaitQuestion::KIND => Box::pin(serve::<WaitQuestion>(self, tenant, ask)),
            KeepSlas::KIND => Box::pin(serve::<KeepSlas>(self, tenant, ask)),
            WhoHolds::KIND => Box::pin(serve::<WhoHolds>(self, tenant, ask)),
            _ => Box::pin(async { Answer::Refused(Refusal::unsupported()) }),
        }
    }
}

impl Edge {
    /// Asks all members at once, this broker included, and returns them in the order of their ids. The others have less
    /// than a second to answer.
    pub(crate) async fn ask_members<Q: Question>(
        self: &Rc<Self>,
        tenant: TenantId,
        question: Q,
    ) -> Vec<MemberReport<Q::Report>> {
        let (ask, others) = (ask_of(&question), self.other_members());
        let asked = others.iter().map(|other| self.fetch_parsed(&other.id, tenant, ask.clone()));
        let (answers, own) = join(join_all(asked), question.answer(self, tenant)).await;
        let report = own.map_err(|error| Missing::NoAnswer(error.message));
        let mut reports =
            vec![MemberReport { id: self.server_id(), http_addr: self.own_address(), is_self: true, report }];
        let mut lost = BTreeMap::from_iter(answers.iter().flatten().flat_map(|sent| sent.lost.clone()));
        for (other, answer) in others.into_iter().zip(answers) {
            let report = answer.map(|sent| sent.report);
            reports.push(MemberReport { id: other.id, http_addr: other.http_addr, is_self: false, report });
        }
        lost.retain(|id, _| reports.iter().all(|known| *known.id != **id));
        for (id, address) in lost {
            let report = Err(Missing::unreachable());
            reports.push(MemberReport { id: id.into(), http_addr: address.into(), is_self: false, report });
        }
        reports.sort_by(|one, other| one.id.cmp(&other.id));
        reports
    }

    /// Asks one other member.
    pub(crate) async fn ask_member<Q: Question>(&self, id: &str, question: &Q) -> Result<Q::Report, ApiError> {
        if !self.other_members().iter().any(|other| *other.id == *id) {
            return Err(ApiError::new(Code::MemberNotFound, "The cluster has no member with this id"));
        }
        let report = self.fetch_parsed(id, TenantId::DEFAULT, ask_of(question)).await.map(|sent| sent.report);
        report.map_err(|why| ApiError::new(Code::MemberUnavailable, format!("Member {id} cannot be shown: {why}")))
    }

    /// This broker's id, also without a cluster.
    pub(crate) fn server_id(&self) -> Arc<str> {
        self.mesh.members().as_ref().map(|members| Arc::clone(&members.me)).unwrap_or_default()
    }

    /// Empty while this broker is leaving.
    fn own_address(&self) -> Arc<str> {
        let members = self.mesh.members();
        let own = members.as_ref().and_then(|all| all.members.iter().find(|member| all.is_me(member)));
        own.map(|own| Arc::clone(&own.http_addr)).unwrap_or_default()
    }

    async fn fetch_parsed<R: DeserializeOwned>(
        &self,
        id: &str,
        tenant: TenantId,
        ask: ReportAsk,
    ) -> Result<Envelope<R>, Missing> {
        let json = self.fetch_report(id, tenant, ask).await?;
        parse(&json).await.map_err(|_| Missing::NoAnswer("its report cannot be read".to_owned()))
    }
}

/// Appends `missing`: the members without a report.
pub(crate) fn append_missing<R>(body: &mut Vec<u8>, reports: &[MemberReport<R>]) {
    let missing = reports.iter().filter_map(|of| Some((&of.id, of.report.as_ref().err()?)));
    append_array(body, "missing", missing, |body, (id, why)| {
        member(body, "id").text(id);
        member(body, "reason").plain(why.word());
        member(body, "error").text(&why.to_string());
    });
}

fn ask_of<Q: Question>(question: &Q) -> ReportAsk {
    ReportAsk { kind: Q::KIND.to_owned(), question: serde_json::to_vec(question).expect("a question is plain data") }
}

/// Answers another member's question.
async fn serve<Q: Question>(edge: Rc<Edge>, tenant: TenantId, ask: ReportAsk) -> Answer {
    let Ok(question) = parse::<Q>(&ask.question).await else { return Answer::Refused(Refusal::unsupported()) };
    let lost = edge.lost_members.list(Instant::now());
    let lost = lost.iter().map(|member| (member.id.to_string(), member.http_addr.to_string())).collect();
    let json = match question.answer(&edge, tenant).await {
        Ok(report) => render(Envelope { report, lost }).await,
        Err(error) => Err(error),
    };
    json.map_or_else(|error| Answer::Refused(peer_refusal(&error)), Answer::Replied)
}

async fn parse<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    let reader = BufReader::with_capacity(coop::UNIT_BYTES, Metered(json));
    rt::sliced(json.len() / UNIT_BYTES, || serde_json::from_reader(reader)).await
}

/// A small report is written at once, so that it does not wait behind the shard's bulk work.
async fn render(report: impl Serialize + Send) -> Result<Vec<u8>, ApiError> {
    let mut small = io::Cursor::new(vec![0; coop::BUDGET_UNITS * UNIT_BYTES].into_boxed_slice());
    if serde_json::to_writer(&mut small, &report).is_ok() {
        return Ok(small.get_ref()[..small.position() as usize].to_vec());
    }
    rt::sliced(usize::MAX, move || render_metered(&report)).await
}

fn render_metered(report: &impl Serialize) -> Result<Vec<u8>, ApiError> {
    let mut writer = BufWriter::with_capacity(coop::UNIT_BYTES, Metered(Vec::new()));
    let written = serde_json::to_writer(&mut writer, report).map_err(io::Error::from);
    let json = written.and_then(|()| Ok(writer.into_inner()?.0));
    json.map_err(|error| ApiError::new(Code::MemberUnavailable, error.to_string()))
}

/// Charges the bytes that serde reads or writes to the turn's budget, so that sliced work pauses.
struct Metered<T>(T);

impl io::Read for Metered<&[u8]> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|bytes| coop::spend(bytes / UNIT_BYTES))
    }
}

impl io::Write for Metered<Vec<u8>> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > REPORT_BYTES_MAX {
            return Err(io::Error::other(format!("its report exceeds {} MiB", REPORT_BYTES_MAX >> 20)));
        }
        coop::append(&mut self.0, bytes);
        coop::spend(bytes.len() / UNIT_BYTES);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
