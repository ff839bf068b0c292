//! Unpacks the binary body of a push or a transaction, within the limit for bodies and the node's budget for requests.

use queen_coop as coop;
use queen_listener::net::requests::Reservation;
use queen_wire::binary::{Form, Malformed, Packed, Unpacked};

use crate::http::handler::{ApiError, Call, Code, Edge};

/// An unpacked body with its memory.
pub(super) struct BinaryBody<'r> {
    pub(super) unpacked: Unpacked<'r>,
    /// The size that counts for quotas: what was unpacked, or what was sent if that is more.
    pub(super) bytes: usize,
    _memory: Reservation,
}

impl<'r> BinaryBody<'r> {
    /// `None` if the call's body is not binary. It may pause.
    pub(super) fn of(call: &Call<'r>, form: Form, edge: &Edge) -> Result<Option<Self>, ApiError> {
        let body = call.request.body;
        if Form::of(body).is_none() {
            return Ok(None);
        }
        let packed = coop::pausable(|| Packed::read(body, form))?;
        let (bytes, bytes_max) = (packed.unpacked_bytes(), edge.limits.body_bytes_max);
        if bytes > bytes_max {
            let message = format!("The body unpacks to {bytes} bytes, and QUEEN_MAX_BODY_BYTES allows {bytes_max}");
            return Err(ApiError::new(Code::PayloadTooLarge, message));
        }
        let (bytes, mut memory) = (body.len().max(bytes as usize), edge.requests.reservation());
        if bytes > body.len() && !memory.try_resize(bytes.min(edge.requests.bytes_max_beside(body.len()))) {
            return Err(ApiError::buffered());
        }
        Ok(Some(Self { unpacked: coop::pausable(|| packed.unpack())?, bytes, _memory: memory }))
    }

    /// By how many bytes the results outgrow a body whose messages are for these queues. Unlike JSON, it names a queue once
    /// for many messages. It may pause.
    pub(super) fn check_growth<'m>(
        &self,
        queues: impl Iterator<Item = &'m str> + Send,
        edge: &Edge,
    ) -> Result<usize, ApiError> {
        let bytes = if self.unpacked.wants_counts() { 0 } else { coop::pausable(|| queues.map(str::len).sum()) };
        let bytes_max = edge.node.config.rendered_bytes_max();
        if bytes > bytes_max {
            let message = format!(
                "The results would take {bytes} bytes for queue names, and QUEEN_HTTP_MAX_UNSENT_BYTES \
                 allows {bytes_max}; send fewer messages at a time"
            );
            return Err(ApiError::new(Code::PayloadTooLarge, message));
        }
        Ok(bytes)
    }
}

impl From<Malformed> for ApiError {
    fn from(fault: Malformed) -> Self {
        Self::new(Code::BadBody, format!("The binary body is not valid: {fault}"))
    }
}
