//! Parses the reply to CLUSTER NODES from a coreslot, Redis or Valkey node.

use coreslot_slot::set::SlotSet;

/// A line of CLUSTER NODES.
#[derive(Clone)]
pub struct Row {
    pub id: String,
    /// `host:port`, without brackets around an IPv6 address.
    pub address: String,
    pub primary: Option<String>,
    pub epoch: u64,
    pub slots: SlotSet,
    bus_port: u16,
    hostname: String,
    flags: String,
    /// The slots that are migrating or importing key by key.
    pub open: SlotSet,
    is_connected: bool,
}

impl Row {
    /// Fails if the node is down, or has a slot in the migrating or importing state.
    pub fn check(&self) -> Result<(), String> {
        if self.is_down() {
            let remedy = if self.slots.is_empty() { "remove" } else { "recover" };
            return Err(format!("{} is unreachable: repair it, or use coreslot cluster {remedy}", self.name()));
        }
        if !self.open.is_empty() {
            return Err(format!("{} is migrating a slot: finish that first (redis-cli --cluster fix)", self.address));
        }
        Ok(())
    }

    /// Parses a line. An empty host is replaced by `default_host`, because a node does not know its own address until it has a
    /// peer.
    pub fn parse(line: &str, default_host: &str) -> Option<Row> {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [id, address, flags, primary, _, _, epoch, link, ranges @ ..] = &columns[..] else { return None };
        let hostname = address.split(',').nth(1).unwrap_or_default().into();
        let (address, bus_port) = address.split(',').next()?.split_once('@')?;
        let slots =
            Vec::from_iter(ranges.iter().copied().filter(|range| !range.starts_with('['))).join(" ").parse().ok()?;
        let open = Vec::from_iter(ranges.iter().filter_map(|range| range.strip_prefix('[')?.split('-').next()));
        Some(Row {
            id: id.to_string(),
            address: if address.rfind(':') == Some(0) { format!("{default_host}{address}") } else { address.into() },
            primary: (*primary != "-").then(|| primary.to_string()),
            epoch: epoch.parse().ok()?,
            slots,
            bus_port: bus_port.parse().ok()?,
            hostname,
            flags: flags.to_string(),
            open: open.join(" ").parse().ok()?,
            is_connected: *link == "connected",
        })
    }

    pub fn bus_port(&self) -> u16 {
        self.bus_port
    }

    /// Returns the hostname that the node announces.
    #[doc(hidden)]
    pub fn hostname(&self) -> Option<&str> {
        Some(&*self.hostname).filter(|name| !name.is_empty())
    }

    pub fn flags(&self) -> impl Iterator<Item = &str> {
        self.flags.split(',')
    }

    pub fn is(&self, flag: &str) -> bool {
        self.flags().any(|own| own == flag)
    }

    /// Adds a flag to the row of a planned node.
    #[doc(hidden)]
    pub fn add_flag(&mut self, flag: &str) {
        self.flags = format!("{},{flag}", self.flags);
    }

    /// Returns whether the node is the witness of a group. It is listed as a replica, but has no data.
    #[doc(hidden)]
    pub fn is_witness(&self) -> bool {
        self.is("witness")
    }

    /// Returns whether a replica can be elected and acknowledge writes. The row must come from the node itself.
    #[doc(hidden)]
    pub fn is_electable(&self) -> bool {
        !self.is("group") || self.is("voter") && !self.is_witness()
    }

    /// Returns whether the node is flagged as failing or has no address.
    pub fn is_down(&self) -> bool {
        self.is("fail") || self.is("fail?") || self.is("noaddr")
    }

    pub fn is_connected(&self) -> bool {
        self.is_connected && !self.is_down()
    }

    /// Returns the node's address, or its ID if the address is unknown.
    pub fn name(&self) -> &str {
        if self.is("noaddr") { &self.id } else { &self.address }
    }
}
