//! ListTransactions: the transactional ids that this broker coordinates. Clients ask every broker.

use queen_auth::ResourceType;
use queen_kafka::transaction::{is_state_name, state_name};
use queen_model::kafka::transactions::{ListedTransaction, PAGE_ROWS, TransactionState};
use queen_wire::kafka::{
    ErrorCode,
    list_transactions::{Request, Response, Transaction},
};

use super::{Call, Host, memory::ResponseMemory, remove_repeats};
use crate::kafka::{groups::UNAVAILABLE, storage::Storage};

/// The only code on which clients send this request again.
const TRY_AGAIN: ErrorCode = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;

/// The memory that an id takes while the response is built, apart from its name.
const ID_BYTES: usize = 150;

/// Which ids a request asks for. `None` lets all pass.
struct Filter<'a> {
    states: Option<Vec<&'a str>>,
    /// Sorted.
    producer_ids: Option<Vec<i64>>,
    older_than_ms: Option<i64>,
}

impl Filter<'_> {
    fn passes(&self, listed: &ListedTransaction) -> bool {
        // Apache Kafka counts an id without a transaction as running since 1970.
        let is_older = |age_ms| listed.state == TransactionState::Empty || listed.age_us / 1000 > age_ms;
        self.states.as_ref().is_none_or(|states| states.contains(&state_name(listed.state)))
            && self.producer_ids.as_ref().is_none_or(|ids| ids.binary_search(&listed.producer_id.cast_signed()).is_ok())
            && self.older_than_ms.is_none_or(is_older)
    }
}

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Response<'a> {
    let Request { mut state_filters, mut producer_id_filters, duration_filter } = request;
    remove_repeats(&mut state_filters, |name| *name).await;
    producer_id_filters.sort_unstable();
    let (known, unknown): (Vec<&str>, Vec<&str>) = state_filters.iter().copied().partition(|name| is_state_name(name));
    let filter = Filter {
        states: (!state_filters.is_empty()).then_some(known),
        producer_ids: (!producer_id_filters.is_empty()).then_some(producer_id_filters),
        older_than_ms: (duration_filter >= 0).then_some(duration_filter),
    };
    match list(call, &filter).await {
        Ok(transaction_states) => Response {
            transaction_states,
            unknown_state_filters: unknown.into_iter().map(Into::into).collect(),
            ..Response::default()
        },
        Err(UNAVAILABLE) => Response { error_code: TRY_AGAIN, ..Response::default() },
        Err(error_code) => Response { error_code, ..Response::default() },
    }
}

async fn list(call: Call<'_, impl Host>, filter: &Filter<'_>) -> Result<Vec<Transaction<'static>>, ErrorCode> {
    call.check_roles().map_err(|error| error.code)?;
    call.checklist().waive();
    let (mut memory, mut transactions, mut after) = (ResponseMemory::default(), Vec::new(), None);
    loop {
        let page = call.kafka.storage().list_transactions(&call.credential(), after).await;
        let page = page.map_err(|refusal| call.refused(refusal).code)?;
        call.expect_filter(ResourceType::TransactionalId);
        let mut page_bytes = 0;
        let names = page.iter().map(|listed| &*listed.name);
        let are_shown = call.allows_each(ResourceType::TransactionalId, names).await.map_err(|error| error.code)?;
        for (listed, _) in page.iter().zip(are_shown).filter(|(listed, is_shown)| *is_shown && filter.passes(listed)) {
            match call.check_transaction_coordinator(&listed.name) {
                Err(ErrorCode::NOT_COORDINATOR) => continue,
                checked => checked?,
            }
            page_bytes += ID_BYTES + 2 * listed.name.len();
            transactions.push(Transaction {
                transactional_id: listed.name.to_string().into(),
                producer_id: listed.producer_id.cast_signed(),
                transaction_state: state_name(listed.state).into(),
            });
        }
        if !memory.has_room_within_limit(call, page_bytes) {
            let reason = "a response may take 100 MiB, and a sixteenth of a memory limit; filter by state or producer";
            call.warn("refused a large Kafka ListTransactions", reason);
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        if !memory.try_add(call.kafka.host.unsent(), page_bytes) {
            return Err(UNAVAILABLE);
        }
        match page.get(PAGE_ROWS - 1) {
            Some(last) => after = Some(last.name.clone()),
            None => return Ok(transactions),
        }
    }
}
