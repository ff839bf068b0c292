//! Repeats a job after a conflict or a lost connection.

use std::rc::Rc;

use queen_model::store::StoreFailure;

use crate::{
    connection::session::{QueryError, Session},
    server::{Server, SharedConnection},
};

/// How often an idempotent job is tried after a lost connection or a conflict.
const TRIES_MAX: u32 = 5;

impl Server {
    /// Repeats an attempt after a conflict, and after a lost connection if it is idempotent.
    pub(crate) async fn with_retries<T>(
        self: &Rc<Self>,
        connection: &SharedConnection,
        is_idempotent: bool,
        mut attempt: impl AsyncFnMut(&Rc<Session>) -> Result<T, QueryError>,
    ) -> Result<T, StoreFailure> {
        let mut tries = 0;
        loop {
            let session = connection.session(self).await.map_err(StoreFailure::Unavailable)?;
            tries += 1;
            match attempt(&session).await {
                Ok(done) => return Ok(done),
                Err(QueryError::Rejected(reason)) => return Err(StoreFailure::Refused(reason)),
                Err(QueryError::Bucket(reason)) => return Err(StoreFailure::Bucket(reason)),
                Err(QueryError::Conflict(_)) if tries < TRIES_MAX => {}
                Err(QueryError::ConnectionLost(_)) if tries < TRIES_MAX && is_idempotent => {}
                Err(error) => {
                    self.start_recovery();
                    return Err(self.final_failure(&error));
                }
            }
        }
    }

    /// The failure of a job that is not retried any more. A conflict is counted and logged only here.
    pub(crate) fn final_failure(&self, error: &QueryError) -> StoreFailure {
        if let QueryError::Conflict(reason) = error {
            self.access.faults.conflicts(reason);
        }
        StoreFailure::Unavailable(error.to_string().into())
    }
}
