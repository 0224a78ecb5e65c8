//! Renders `coreslot top`, as a terminal UI or as plain text.

use super::fetch::Sample;
use crate::base::escape;
use crate::node::health::report::{Contact, Node, Report};
use crate::node::health::{self, Finding, Severity};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Block, Paragraph, Row, Table, TableState};

const COLUMNS: usize = 12;
const HEADERS: [&str; COLUMNS] =
    ["node", "role", "commands/s", "CPU", "memory", "keys", "clients", "slots", "replicas", "version", "zone", "state"];
/// The columns that are dropped, in this order, until the table fits the terminal. Addresses are never shortened.
const OPTIONAL: [&str; 10] =
    ["replicas", "clients", "slots", "keys", "CPU", "memory", "commands/s", "version", "zone", "role"];
/// The minimum width of the last column, which also gets any remaining space.
const STATE_WIDTH: usize = 12;
const GAP: &str = "  ";
/// The maximum number of findings on the screen.
const SHOWN_FINDINGS: usize = 3;

/// Draws a sample. `refresh_error` is set if the last refresh failed, so the sample is stale.
pub fn draw(frame: &mut Frame<'_>, sample: &Sample, selected: usize, refresh_error: Option<&str>) {
    let findings = finding_lines(&sample.findings);
    let [top, nodes, below] = Layout::vertical([
        Constraint::Length(1 + findings.len() as u16),
        Constraint::Min(4),
        Constraint::Percentage(40),
    ])
    .areas(frame.area());
    let [slots, clients] = Layout::horizontal([Constraint::Length(32), Constraint::Min(40)]).areas(below);
    let line = match refresh_error {
        Some(refresh_error) => {
            Line::styled(format!("No answer: {}", escape::line(refresh_error)), Style::new().fg(Color::Red))
        }
        None => Line::styled(summary(sample), Style::new().add_modifier(Modifier::BOLD)),
    };
    frame.render_widget(Paragraph::new([vec![line], findings].concat()), top);

    let lines = node_lines(sample, nodes.width.into());
    let rows = sample.nodes.iter().zip(&lines[1..]).map(|(node, line)| {
        Row::new([line.as_str()]).style(findings_of(sample, node).next().map(style).unwrap_or_default())
    });
    let table = Table::new(rows, [Constraint::Fill(1)])
        .header(Row::new([lines[0].as_str()]).style(Style::new().add_modifier(Modifier::DIM)))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    frame.render_stateful_widget(table, nodes, &mut TableState::new().with_selected(Some(selected)));

    let address = sample.nodes.get(selected).map(|node| escape::line(&node.address)).unwrap_or_default();
    let rows = sample.slots.iter().map(|slot| Row::new(slot.iter().map(escape::line)));
    let is_timed = sample.slots.iter().any(|[.., time]| !time.is_empty());
    let table = Table::new(rows, [Constraint::Length(5), Constraint::Length(10), Constraint::Min(6)])
        .header(
            Row::new(["slot", "keys", if is_timed { "CPU us" } else { "" }])
                .style(Style::new().add_modifier(Modifier::DIM)),
        )
        .block(Block::bordered().title(if is_timed { "hottest slots" } else { "largest slots" }));
    frame.render_widget(table, slots);
    let rows = sample.clients.iter().map(|client| Row::new(client.iter().map(escape::line)));
    let longest = sample.clients.iter().map(|[address, ..]| address.len()).max().unwrap_or(0).clamp(6, 47);
    let widths = [Constraint::Length(longest as u16), Constraint::Fill(1), Constraint::Fill(1), Constraint::Length(9)];
    let table = Table::new(rows, widths)
        .header(Row::new(["client", "name", "command", "bytes"]).style(Style::new().add_modifier(Modifier::DIM)))
        .block(
            Block::bordered()
                .title(format!("largest clients of {address}"))
                .title_bottom("up, down: select node; q: quit"),
        );
    frame.render_widget(table, clients);
}

fn style(finding: &Finding) -> Style {
    Style::new().fg(match finding.severity {
        Severity::Critical => Color::Red,
        Severity::Warning => Color::Yellow,
        Severity::Advice => Color::Cyan,
    })
}

fn finding_lines(findings: &[Finding]) -> Vec<Line<'static>> {
    let lines = findings.iter().take(SHOWN_FINDINGS).map(|finding| Line::styled(finding.to_string(), style(finding)));
    let hidden = findings.len().saturating_sub(SHOWN_FINDINGS);
    lines.chain((hidden > 0).then(|| Line::raw(format!("and {hidden} more: run coreslot cluster check")))).collect()
}

fn findings_of<'a>(sample: &'a Sample, node: &Node) -> impl Iterator<Item = &'a Finding> {
    sample.findings.iter().filter(|finding| finding.nodes.contains(&node.address))
}

/// Returns the nodes and all findings as text.
pub fn text(sample: &Sample, width: usize) -> String {
    let mut lines = [vec![summary(sample)], node_lines(sample, width)].concat();
    lines.extend(sample.findings.iter().map(Finding::to_string));
    lines.extend(health::not_checked(&sample.nodes).iter().map(|what| format!("not checked: {}", escape::line(what))));
    lines.join("\n") + "\n"
}

/// Returns the header and a line per node, with the columns that fit into `width`.
fn node_lines(sample: &Sample, width: usize) -> Vec<String> {
    let mut rows = vec![HEADERS.map(str::to_owned)];
    rows.extend(sample.nodes.iter().map(|node| cells(sample, node)));
    let widest = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let mut columns = Vec::from_iter((0..COLUMNS - 1).map(|column| (column, widest(column))));
    for header in OPTIONAL {
        if columns.iter().map(|(_, width)| width + GAP.len()).sum::<usize>() + STATE_WIDTH > width {
            columns.retain(|(column, _)| HEADERS[*column] != header);
        }
    }
    let line = |row: &[String; COLUMNS]| {
        let pad = |&(at, width): &(usize, usize)| row[at].clone() + &" ".repeat(width - row[at].chars().count()) + GAP;
        let line = String::from_iter(columns.iter().map(pad)) + &row[COLUMNS - 1];
        line.trim_end().chars().take(width).collect::<String>()
    };
    rows.iter().map(line).collect()
}

fn summary(sample: &Sample) -> String {
    let nodes = &sample.nodes;
    let unreachable = nodes.iter().filter(|node| node.report().is_none()).count();
    let slots: usize = nodes.iter().map(|node| node.slots.len()).sum();
    let commands = sample.rates.values().fold(0.0, |sum, [commands, _]| sum + commands);
    let mut line = format!("coreslot top: {} nodes, {} commands/s", nodes.len(), round(commands));
    if sample.findings.iter().any(|finding| finding.rule == "cluster-down") {
        line += ", CLUSTER DOWN";
    }
    if unreachable > 0 {
        line += &format!(", {unreachable} unreachable");
    }
    if slots > 0 && slots < crate::base::limits::SLOTS {
        line += &format!(", {} slots not served", crate::base::limits::SLOTS - slots);
    }
    line
}

fn cells(sample: &Sample, node: &Node) -> [String; COLUMNS] {
    let [commands, busy] = sample.rates.get(&node.address).copied().unwrap_or_default();
    let empty = Report::default();
    let report = node.report().unwrap_or(&empty);
    let if_reachable = |text: String| if node.report().is_some() { text } else { String::new() };
    let role = match report.info.text("group_role") {
        "" if report.is_replica() => "replica",
        "" => "primary",
        role => role,
    };
    let cells = [
        node.address.clone(),
        if_reachable(role.into()),
        if_reachable(round(commands)),
        if_reachable(format!("{:.0} %", busy * 100.0)),
        if_reachable(size(report.info.number("used_memory"))),
        if_reachable(round(report.info.sum("db", "keys"))),
        if_reachable(round(report.info.number("connected_clients"))),
        if report.is_replica() || report.is_in_group() { String::new() } else { node.slots.len().to_string() },
        if_reachable(round(report.info.number("connected_slaves"))),
        if_reachable(report.version().trim_start_matches("coreslot ").into()),
        node.place().zone,
        state(sample, node),
    ];
    cells.map(|cell| escape::line(&cell).into_owned())
}

/// Returns why a node is unreachable, or else its unusual flags and the health rules that it violates.
fn state(sample: &Sample, node: &Node) -> String {
    if let Contact::Failed(reason) = &node.contact
        && !node.is("handshake")
    {
        return format!("unreachable: {reason}");
    }
    let mut states = Vec::from_iter(node.flags.iter().map(String::as_str));
    states.retain(|flag| !["myself", "master", "slave", "nofailover", "group", "voter", "witness"].contains(flag));
    states.extend(findings_of(sample, node).map(|finding| finding.rule));
    states.dedup();
    states.join(",")
}

fn round(number: f64) -> String {
    format!("{number:.0}")
}

fn size(bytes: f64) -> String {
    let (mut left, mut units) = (bytes, ["KB", "MB", "GB", "TB"].iter());
    let mut unit = "B";
    while left >= 1024.0
        && let Some(next) = units.next()
    {
        (left, unit) = (left / 1024.0, next);
    }
    format!("{left:.1} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_a_node_cannot_control_the_terminal() {
        let nodes =
            vec![Node { address: "a\x1b[2J".into(), contact: Contact::Failed("ERR\r\n".into()), ..Node::default() }];
        let text = text(&Sample { findings: health::assess(&nodes), nodes, ..Sample::default() }, usize::MAX);
        assert_eq!([r"a\x1b[2J", r"ERR\r\n", "\x1b", "\r"].map(|part| text.matches(part).count()), [2, 2, 0, 0]);
    }

    #[test]
    fn eighty_columns_show_the_outage_and_whole_addresses() {
        let mut nodes = Node::parse_all("a 192.168.100.200:17000@1 myself,master - 0 0 1 connected 0-99", "");
        let mut report = Report::default();
        report.add_info("cluster_state:fail\ncoreslot_version:0.2.0\navailability_zone:eu-central-1a");
        nodes[0].contact = Contact::Answered(Box::new(report));
        let sample = Sample { findings: health::assess(&nodes), nodes, ..Sample::default() };
        let mut terminal = ratatui::Terminal::new(ratatui::backend::TestBackend::new(80, 24)).unwrap();
        terminal.draw(|frame| draw(frame, &sample, 0, None)).unwrap();
        let screen = terminal.backend().to_string();
        for part in
            ["CLUSTER DOWN", "192.168.100.200:17000  primary", "0.2.0    eu-central-1a  cluster-down", "q: quit"]
        {
            assert!(screen.contains(part), "no {part} in\n{screen}");
        }
    }

    #[test]
    fn sizes_have_the_largest_unit_that_fits() {
        let sizes = [0.0, 1023.0, 1024.0, 1.5 * 1024.0 * 1024.0, 1024f64.powi(5)].map(size);
        assert_eq!(sizes, ["0.0 B", "1023.0 B", "1.0 KB", "1.5 MB", "1024.0 TB"]);
    }
}
