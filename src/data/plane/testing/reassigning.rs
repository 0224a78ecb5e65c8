//! Slot reassignment and core addition for the mock bus core. Both happen during a *halt*, which pauses all data cores.

use super::{Node, REGISTRY};
use crate::message::ThreadId;
use crate::message::reassign::{InitialState, Step};
use crate::reassign::halt::{Halt, Progress};
use crate::{Plane, PlaneOptions};
use coreslot_base::ids::CoreId;
use coreslot_mesh::Mesh;
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;

/// The mock bus core's reassignment state.
pub(super) struct Reassigning {
    mesh: Mesh,
    owners: OwnerMap,
    /// The halt in progress, and the slots that it moves. Each slot moves from its core `n` to core `n + 1`, wrapping around.
    halt: Option<(Halt, Vec<Slot>)>,
}

impl Reassigning {
    pub(super) fn new(mesh: Mesh, owners: OwnerMap) -> Reassigning {
        Reassigning { mesh, owners, halt: None }
    }
}

impl Node {
    /// Starts a halt that moves the slots of `keys` to the next core, or adds a core if `keys` is empty. Does nothing
    /// if a halt is already in progress.
    pub fn reassign(&mut self, keys: &[impl AsRef<[u8]>]) {
        if self.reassigning.halt.is_none() {
            let (mut out, slots) = (Vec::new(), keys.iter().map(|key| Slot::of_key(key.as_ref())).collect());
            self.reassigning.halt = Some((Halt::begin(self.planes.len(), keys.is_empty(), &mut out), slots));
            self.send_messages(self.planes.len(), out);
        }
    }

    pub(super) fn handle_halt_reply(&mut self, core: usize, step: Step) {
        let Some((mut halt, slots)) = self.reassigning.halt.take() else { return };
        let (mut out, may_retry) = (Vec::new(), self.draw(10) > 0);
        match halt.answered(ThreadId(core as u16), step, &self.reassigning.owners, may_retry, &mut out) {
            Progress::Waiting => self.reassigning.halt = Some((halt, slots)),
            Progress::Aborted => {}
            Progress::Halted(mut halted) => {
                for slot in slots {
                    halted.give(slot, CoreId((halted.owners.of(slot).0 + 1) % self.planes.len() as u8));
                }
                if let Some(initial_state) = halted.take_initial_state() {
                    self.add_core(&mut halted.owners, initial_state);
                }
                self.reassigning.owners = halted.resume(&mut out);
            }
        }
        self.send_messages(self.planes.len(), out);
    }

    fn add_core(&mut self, owners: &mut OwnerMap, initial_state: InitialState) {
        let (core, cores) = (CoreId(self.planes.len() as u8), self.planes.len() + 1);
        owners.set_cores(cores, cores);
        let options = PlaneOptions { core, cores, owners: owners.clone(), ..self.planes[0].options.clone() };
        self.planes.push(Plane::with_state(options, &REGISTRY, initial_state));
        self.planes[core.index()].now = self.planes[0].now;
        let (endpoint, mut links) = self.reassigning.mesh.add_node();
        links.rotate_left(1);
        self.endpoints.iter_mut().zip(links).for_each(|(endpoint, link)| endpoint.attach(link));
        self.endpoints.insert(core.index(), endpoint);
        self.backlogs.insert(core.index(), Default::default());
    }
}
