//! The positions that nodes report, and whether a replica is in sync.

use super::*;
use crate::failover::in_sync::{self, LinkWatch, OffsetReports};
use crate::view::dataset::Loaded;

/// Returns a replication ID from the shard of node `@label`.
fn replication_id(facts: &Facts) -> String {
    match facts.has("@label") {
        true => format!("{:014}{}", 0, view_of(facts.node("@label").0).label().unwrap()),
        false => String::new(),
    }
}

#[test]
fn a_lower_offset_on_the_same_link_shows_a_restart() {
    let rows = [(true, ""), (false, "@offset=5, @follows=2, -0:announced 0:replied=5, 0:unlinked, 0:failed")];
    check("me=1 0:announced=5 @offset=4", &rows, |view, _, facts| {
        in_sync::header_received(view, NodeIx(0), LinkId(LinkId::INBOUND + 1), &facts.header(view));
        view.must_confirm_restart(NodeIx(3))
    });
}

#[test]
fn an_announcement_under_a_short_lease_needs_confirmation() {
    let rows = [(true, ""), (false, "-0:lapses, 0:replied=5")];
    check("me=1 0:lapses 0:announced=5", &rows, |view, _, _| view.must_confirm_report(NodeIx(0)));
}

#[test]
fn a_replica_that_may_lack_writes_waits_for_its_primary() {
    let rows = [
        (true, "0:crashed, 0:announced=6 0:lapses"),
        (false, "0:announced=6, 0:answered, >no_stream, 0:announced=6 0:lapses 0:crashed"),
    ];
    check("me=3 offset=5 0:replied=5", &rows, |view, _, facts| {
        let mut watch = LinkWatch::default();
        view.track_dataset();
        facts.advance(view);
        watch.update(view, 0);
        watch.is_in_sync(view, NodeIx(0))
    });
}

#[test]
fn a_disconnected_or_lagging_replica_pings_its_primary() {
    let rows = [("", "0:announced"), ("0", "-link_up, 0:replied=1, -0:replied, 0:lapses 0:announced=1")];
    check("me=3 link_up 0:replied", &rows, |view, bus, _| {
        let mut watch = LinkWatch::default();
        watch.update(view, 0);
        watch.tick(view, bus, NOW);
        sent(view, MessageKind::Ping)
    });
}

#[test]
fn voters_get_an_offset_once_if_a_replica_may_lack_it() {
    let rows = [
        (["34", ""], ""),
        (["34", "12"], "3:silent, 3:offset=4"),
        (["34", "2"], "3:silent 1:foreign, 3:silent 1:suspected, 3:silent 1:failed"),
        (["4", ""], "3:no_failover, 3:crashed"),
        (["", ""], "0:empty"),
    ];
    check("offset=5 34:offset=5", &rows, |view, bus, _| {
        let mut reports = OffsetReports::default();
        for _ in 0..4 {
            reports.tick(view, bus, NOW);
            view.my_replicas_mut().for_each(|replica| replica.ping_sent = None);
        }
        [MessageKind::Ping, MessageKind::Pong].map(|kind| sent(view, kind))
    });
}

#[test]
fn an_urgent_report_excludes_lower_offsets() {
    let rows = [(true, ""), (false, "@offset=4, 0:empty")];
    check("offset=5 @offset=5", &rows, |view, bus, facts| {
        let mut reports = OffsetReports::default();
        reports.report_now(view, bus, NOW);
        assert_eq!(sent(view, MessageKind::Pong), "12");
        reports.admits(view, facts.get("@offset"))
    });
}

#[test]
fn loaded_data_is_reported_until_it_is_replaced() {
    let rows = [
        ((5, true), "@log, @leftover"),
        ((5, false), "@log stale"),
        ((0, false), "@label=1, @log >0:shard=1, >no_data, @leftover >0:follows=1 >no_stream"),
        ((9, false), ">0:follows=1, @started"),
    ];
    check("offset=9 @label=0", &rows, |view, _, facts| {
        let (is_log, is_leftover) = (facts.has("@log"), facts.has("@leftover"));
        let id = if is_log { String::new() } else { replication_id(facts) };
        view.set_loaded(Loaded { is_log, stream: Some((&id, 5)), saved_at: None, is_leftover }, NOW);
        facts.advance(view);
        if facts.has("@started") {
            view.end_startup();
            view.track_dataset();
            Facts::parse("0:follows=1 no_stream", "").apply(view);
        }
        view.track_dataset();
        (view.reported_offset(), view.report().term.is_some())
    });
}

#[test]
fn a_replica_reports_only_data_of_its_shard() {
    let rows = [((9, true), "me=0 -@label"), ((9, false), "@label=1 -no_stream"), ((0, false), "@label=1, -@label")];
    check("me=3 3:shard=0 offset=9 no_stream @label=0", &rows, |view, _, facts| {
        view.set_data_status(DataStatus { replication_id: &replication_id(facts), ..DataStatus::default() });
        (view.reported_offset(), view.report().term.is_some())
    });
}

#[test]
fn other_stamps_leave_a_report_unchanged() {
    let rows = [(None, ""), (Some(true), "@stamp=7, @ack"), (Some(false), "@report")];
    check("@from=1 1:loading", &rows, |view, _, facts| {
        let mut header = facts.header(view);
        if facts.has("@report") {
            header.extras.as_mut().unwrap().stamp = Report::default().encode();
        }
        view.report_received(NodeIx(1), &header, if facts.has("@ack") { &Body::AuthAck } else { &Body::AuthRequest });
        view.nodes[NodeIx(1)].report.map(|report| report.is_loading)
    });
}
