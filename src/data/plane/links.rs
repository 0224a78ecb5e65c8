//! Connections that a data core makes to other nodes, without their sockets: those of the [`proxy`](super::proxy), and those of
//! [`MIGRATE`](super::cross_core::migrate). The driver carries out their [`Order`]s, and tells here what happens.

use super::Plane;
use bumpalo::Bump;
use std::net::SocketAddr;

/// A link's number; none is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LinkId(pub(super) u64);

impl LinkId {
    /// The bit in the numbers of MIGRATE's links.
    pub(super) const OF_MIGRATE: u64 = 1 << 63;

    fn is_of_migrate(self) -> bool {
        self.0 & LinkId::OF_MIGRATE != 0
    }
}

/// What the driver is to do.
#[derive(Debug)]
pub enum Order {
    /// Connect.
    Dial(LinkId, SocketAddr),
    /// Send what [`Plane::take_link_output`] gives, when the socket is free.
    Send(LinkId),
    /// Close.
    Close(LinkId),
}

impl Plane {
    /// Returns whether the driver has something to do for links.
    #[inline]
    pub fn has_link_orders(&self) -> bool {
        !self.proxy.links.orders.is_empty() || !self.cross_core.migrations.orders.is_empty()
    }

    /// Returns what that is, in order.
    pub fn take_link_orders(&mut self) -> Vec<Order> {
        let mut orders = std::mem::take(&mut self.proxy.links.orders);
        orders.append(&mut self.cross_core.migrations.orders);
        orders
    }

    /// Has the driver send what there is by the end of the turn.
    pub fn send_later(&mut self, link: LinkId) {
        self.proxy.links.orders.push(Order::Send(link));
    }

    /// Returns the bytes that may leave now.
    pub fn take_link_output(&mut self, link: LinkId) -> Vec<u8> {
        if link.is_of_migrate() { self.take_migration_output(link) } else { self.proxy.links.take_output(link) }
    }

    /// Notes that a link is connected: its socket has taken bytes, and TLS is agreed on.
    pub fn link_connected(&mut self, link: LinkId) {
        if link.is_of_migrate() {
            self.migration_connected(link);
        }
    }

    /// Takes bytes that came over a link.
    pub fn link_received(&mut self, link: LinkId, bytes: &[u8], bump: &Bump) {
        match link.is_of_migrate() {
            true => self.migration_received(link, bytes, bump),
            false => self.proxy_received(link, bytes, bump),
        }
    }

    /// Notes that a link has ended, or never came about.
    pub fn link_lost(&mut self, link: LinkId, bump: &Bump) {
        if link.is_of_migrate() { self.migration_link_lost(link, bump) } else { self.proxy_link_lost(link, bump) }
    }
}
