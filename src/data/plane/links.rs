//! *Links* are the outbound connections of the [`proxy`](super::proxy) and [`MIGRATE`](super::cross_core::migrate). The plane
//! does no I/O on them: the driver (the data core's event loop) executes each [`Order`], and reports socket events through the
//! methods in this module.

use super::Plane;
use bumpalo::Bump;
use std::net::SocketAddr;

/// A link identifier. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LinkId(pub(super) u64);

impl LinkId {
    /// The bit that is set in the IDs of MIGRATE links, and clear in the IDs of proxy links.
    pub(super) const MIGRATE_BIT: u64 = 1 << 63;

    #[doc(hidden)]
    pub fn is_migrate_link(self) -> bool {
        self.0 & LinkId::MIGRATE_BIT != 0
    }
}

/// A socket operation for the driver.
#[derive(Debug)]
pub enum Order {
    /// Connect to the address.
    Dial(LinkId, SocketAddr),
    /// Send the bytes from [`Plane::take_link_output`] once the socket is idle.
    Send(LinkId),
    /// Close the socket.
    Close(LinkId),
}

impl Plane {
    /// Returns whether link operations are pending.
    #[inline]
    pub fn has_link_orders(&mut self) -> bool {
        !self.proxy.links.orders.is_empty() || !self.cross_core.migrations.orders().is_empty()
    }

    /// Takes the pending link operations, in order.
    pub fn take_link_orders(&mut self) -> Vec<Order> {
        let mut orders = std::mem::take(&mut self.proxy.links.orders);
        orders.append(self.cross_core.migrations.orders());
        orders
    }

    /// Schedules a send for the end of the turn.
    pub fn send_later(&mut self, link: LinkId) {
        self.proxy.links.orders.push(Order::Send(link));
    }

    /// Takes the bytes that are ready to send.
    pub fn take_link_output(&mut self, link: LinkId) -> Vec<u8> {
        if link.is_migrate_link() {
            let (hasher, now) = (self.options.hasher, self.now.unix_ms);
            let take = |plane: &mut Plane| {
                plane.cross_core.migrations.take_output(link, &mut plane.stores, hasher, &plane.settings, now)
            };
            match self.cross_core.migrations.atomic_client_of(link) {
                Some(client) => self.on_behalf_of(client.index, take),
                None => take(self),
            }
        } else {
            self.proxy.links.take_output(link)
        }
    }

    /// Handles an established link: the socket has accepted data and any TLS handshake is complete.
    pub fn link_connected(&mut self, link: LinkId) {
        if link.is_migrate_link() {
            self.cross_core.migrations.connected(link);
        }
    }

    /// Handles bytes received on a link.
    pub fn link_received(&mut self, link: LinkId, bytes: &[u8], bump: &Bump) {
        match link.is_migrate_link() {
            true => _ = self.drive_migrations(bump, |migrations, now| migrations.received(link, bytes, now)),
            false => self.drive_proxy(bump, |relay| relay.received(link, bytes)),
        }
    }

    /// Handles a disconnect or a failed connection attempt.
    pub fn link_lost(&mut self, link: LinkId, bump: &Bump) {
        match link.is_migrate_link() {
            true => _ = self.drive_migrations(bump, |migrations, now| migrations.link_lost(link, now)),
            false => self.drive_proxy(bump, |relay| relay.link_lost(link)),
        }
    }
}
