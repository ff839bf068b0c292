//! What is found out once for all requests of a [pipeline](queen_wire::http::Pipeline) that have the same head.
//!
//! Notes last while one buffer is served. They hold nothing about the caller, whose token and rights are checked for every request.

use std::cell::{Cell, OnceCell};

use queen_wire::{body::BodyError, target::PopQuery};

use crate::http::routes::Route;

#[derive(Default)]
pub(crate) struct HeadNotes {
    /// The route, if the path has no variable segments and the response needs no [`Extra`](super::Extra).
    pub(crate) plain_route: Cell<Option<Route>>,
    pub(crate) has_client_ended: OnceCell<bool>,
    pop: OnceCell<PopQuery<'static>>,
}

impl HeadNotes {
    /// Parses the head's query as that of a pop.
    pub(crate) fn pop_query(&self, query: Option<&str>) -> Result<&PopQuery<'static>, BodyError> {
        match self.pop.get() {
            Some(parsed) => Ok(parsed),
            None => PopQuery::parse(query).map(|parsed| self.pop.get_or_init(|| parsed.into_owned())),
        }
    }
}
