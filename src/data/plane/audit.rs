//! Reports a core's data to the simulator.

use crate::Plane;
use coreslot_contract::audit::{self, Data, Event, Occasion};

/// Reports the stores that `plane` holds, and its functions.
#[inline(always)]
pub(crate) fn report_data(plane: &mut Plane, occasion: Occasion) {
    audit::report(|| {
        let (state, libraries) = (plane.role.state(), plane.catalogue.libraries().collect());
        let is_tracked = (state.log || state.replica) && !state.disk.loading;
        Event::Data(occasion, Data { stores: &mut plane.stores, libraries, is_tracked, is_loading: state.disk.loading })
    });
}
