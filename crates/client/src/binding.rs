//! Keeps clients at the cluster and timeline that have answered first.

use std::sync::{Arc, Mutex, PoisonError};

use proto::side::{HEADER, OTHER_SIDE, Side};
use tonic::Status;
use tonic::metadata::MetadataMap;

/// The side that calls are meant for. Clones share it. Members of another side refuse the calls;
/// etcd and proxies check nothing.
#[derive(Debug, Default, Clone)]
pub struct Binding(Arc<Mutex<Side>>);

impl Binding {
    /// Returns the side, as far as it is known.
    pub fn side(&self) -> Side {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adopts the parts of `side` that are not known yet. Returns false if it is another side.
    pub fn adopt(&self, side: Side) -> bool {
        let mut own = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if own.contradicts(side) {
            return false;
        }
        *own = own.or(side);
        true
    }

    pub(crate) fn add_to(&self, request: &mut MetadataMap) {
        request.insert(HEADER, self.side().to_string().parse().expect("digits and hyphens"));
    }

    /// Fails if another side has answered a call that began at the same time.
    pub(crate) fn learn(&self, response: &MetadataMap) -> Result<(), Status> {
        let side = response.get(HEADER).and_then(|value| Side::parse(value.to_str().ok()?));
        if self.adopt(side.unwrap_or_default()) {
            Ok(())
        } else {
            Err(Status::failed_precondition(OTHER_SIDE))
        }
    }
}
