//! How `coreslot top` shows what it has found: in a terminal, or as lines of text.

use super::fetch::{Picture, Sight};
use crate::base::escape;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Block, Row, Table, TableState};

const HEADS: [&str; 10] =
    ["node", "role", "commands/s", "CPU", "memory", "keys", "clients", "slots", "replicas", "state"];

/// Draws a picture. `trouble`: why it is an old one.
pub fn draw(frame: &mut Frame<'_>, picture: &Picture, chosen: usize, trouble: Option<&str>) {
    let [top, nodes, below] =
        Layout::vertical([Constraint::Length(1), Constraint::Min(4), Constraint::Percentage(40)]).areas(frame.area());
    let [slots, clients] = Layout::horizontal([Constraint::Length(32), Constraint::Min(40)]).areas(below);
    let line = match trouble {
        Some(trouble) => Line::styled(format!("No answer: {}", escape::line(trouble)), Style::new().fg(Color::Red)),
        None => Line::styled(summary(picture), Style::new().add_modifier(Modifier::BOLD)),
    };
    frame.render_widget(line, top);

    let rows = picture.nodes.iter().map(|node| {
        let color = if node.answers() && node.state.is_empty() { Color::Reset } else { Color::Red };
        Row::new(cells(node)).style(Style::new().fg(color))
    });
    let widths = [24, 8, 11, 6, 10, 12, 8, 6, 9, 20].map(Constraint::Min);
    let table = Table::new(rows, widths)
        .header(Row::new(HEADS).style(Style::new().add_modifier(Modifier::DIM)))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    frame.render_stateful_widget(table, nodes, &mut TableState::new().with_selected(Some(chosen)));

    let address = picture.nodes.get(chosen).map(|node| escape::line(&node.address)).unwrap_or_default();
    let rows = picture.slots.iter().map(|slot| Row::new(slot.iter().map(escape::line)));
    let is_timed = picture.slots.iter().any(|[.., time]| !time.is_empty());
    let table = Table::new(rows, [Constraint::Length(5), Constraint::Length(10), Constraint::Min(6)])
        .header(
            Row::new(["slot", "keys", if is_timed { "CPU us" } else { "" }])
                .style(Style::new().add_modifier(Modifier::DIM)),
        )
        .block(Block::bordered().title(if is_timed { "hottest slots" } else { "largest slots" }));
    frame.render_widget(table, slots);
    let rows = picture.clients.iter().map(|client| Row::new(client.iter().map(escape::line)));
    let table = Table::new(rows, [24, 20, 16, 10].map(Constraint::Min))
        .header(Row::new(["client", "name", "last command", "bytes"]).style(Style::new().add_modifier(Modifier::DIM)))
        .block(Block::bordered().title(format!("largest clients of {address}   (up, down: select node; q: quit)")));
    frame.render_widget(table, clients);
}

/// Returns the same as text, for pipes.
pub fn text(picture: &Picture) -> String {
    let rows: Vec<[String; 10]> =
        std::iter::once(HEADS.map(str::to_owned)).chain(picture.nodes.iter().map(cells)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..HEADS.len()).map(width).collect();
    let line = |row: &[String; 10]| {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    summary(picture) + "\n" + &rows.iter().map(line).collect::<String>()
}

fn summary(picture: &Picture) -> String {
    let nodes = &picture.nodes;
    let silent = nodes.iter().filter(|node| !node.answers()).count();
    let slots: usize = nodes.iter().map(|node| node.slots).sum();
    let commands: f64 = nodes.iter().filter_map(|node| node.rates).map(|(commands, _)| commands).sum();
    let mut line = format!("coreslot top: {} nodes, {} commands/s", nodes.len(), round(commands));
    if silent > 0 {
        line += &format!(", {silent} unreachable");
    }
    if slots > 0 && slots < crate::base::limits::SLOTS {
        line += &format!(", {} slots not served", crate::base::limits::SLOTS - slots);
    }
    line
}

fn cells(node: &Sight) -> [String; 10] {
    let (commands, busy) = node.rates.unwrap_or_default();
    let is_replica = node.says("role", "slave");
    let link = if is_replica && !node.says("master_link_status", "up") { "primary lost" } else { "" };
    let state = if node.state.is_empty() { link } else { &node.state };
    let figure = |text: String| if node.answers() { text } else { String::new() };
    [
        escape::line(&node.address).into_owned(),
        figure(if is_replica { "replica" } else { "primary" }.into()),
        figure(round(commands)),
        figure(format!("{:.0} %", busy * 100.0)),
        figure(size(node.number("used_memory"))),
        figure(node.keys().to_string()),
        figure(round(node.number("connected_clients"))),
        if is_replica { String::new() } else { node.slots.to_string() },
        figure(round(node.number("connected_slaves"))),
        escape::line(state).into_owned(),
    ]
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
        let mut node = Sight::default();
        node.address.push_str("a\x1b[2J");
        node.state.push_str("ERR\r\n");
        let [address, .., state] = cells(&node);
        assert_eq!([address, state], [r"a\x1b[2J", r"ERR\r\n"]);
    }

    #[test]
    fn sizes_have_the_largest_unit_that_fits() {
        let sizes = [0.0, 1023.0, 1024.0, 1.5 * 1024.0 * 1024.0, 1024f64.powi(5)].map(size);
        assert_eq!(sizes, ["0.0 B", "1023.0 B", "1.0 KB", "1.5 MB", "1024.0 TB"]);
    }
}
