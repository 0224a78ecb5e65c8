//! Checks that a node has saved its votes and its configuration epoch before it sends them on the cluster bus.

use super::files;
use crate::kernel::HostId;
use crate::kernel::disk::View;

const FAILOVER_AUTH_ACK: u64 = 6;
/// The offset in a packet of the ID of the sender's primary, which is all zeroes if it has none.
const PRIMARY_ID: usize = 2128;

/// Returns the highest number that `find` gets from a line of nodes.conf, or of its unfinished replacement.
fn saved(host: HostId, view: View, find: impl Fn(&str) -> Option<&str>) -> u64 {
    let files = ["nodes.conf", "nodes.conf.new"].into_iter().filter_map(|name| files::read(host, view, name, 0));
    let highest = |text: &str| text.lines().filter_map(|line| find(line)?.parse().ok()).max();
    files.filter_map(|(_, bytes)| highest(&String::from_utf8_lossy(&bytes))).max().unwrap_or(0)
}

/// Checks the packets at the start of `bytes`. `checked` is the highest configuration epoch that was found on this disk.
pub fn check(host: HostId, mut bytes: &[u8], checked: &mut u64) {
    while bytes.starts_with(b"RCmb") && bytes.len() > PRIMARY_ID {
        let number = |at: usize, size: usize| bytes[at..at + size].iter().fold(0, |sum, it| sum << 8 | u64::from(*it));
        let (length, kind, current_epoch, config_epoch) = (number(4, 4), number(12, 2), number(16, 8), number(24, 8));
        if kind == FAILOVER_AUTH_ACK {
            let vote = saved(host, View::Durable, |line| line.split_once("lastVoteEpoch ")?.1.split(' ').next());
            assert!(vote >= current_epoch, "the vote of epoch {current_epoch} is sent before it is durable");
        }
        if length > PRIMARY_ID as u64 && kind <= FAILOVER_AUTH_ACK && bytes[PRIMARY_ID] == 0 && config_epoch > *checked
        {
            *checked = saved(host, View::Cached, |line| line.split(' ').nth(6).filter(|_| line.contains("myself")));
            assert!(*checked >= config_epoch, "configuration epoch {config_epoch} is announced before it is saved");
        }
        bytes = bytes.get(length as usize..).unwrap_or_default();
    }
}
