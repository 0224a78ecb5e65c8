//! Reports a core's data to the simulator.

use crate::Plane;
use coreslot_contract::audit::{self, Data, Event, Occasion};

/// Reports the stores that `plane` holds, and its catalogue.
#[inline(always)]
pub(crate) fn report_data(plane: &mut Plane, occasion: Occasion) {
    audit::report(|| {
        let (state, libraries) = (plane.role.state(), plane.catalogue.libraries().collect());
        let is_tracked = (state.log || state.replica) && !state.disk.loading;
        let (definitions, is_loading) = (plane.catalogue.indexes.commands().collect(), state.disk.loading);
        Event::Data(occasion, Data { stores: &mut plane.stores, libraries, definitions, is_tracked, is_loading })
    });
}
