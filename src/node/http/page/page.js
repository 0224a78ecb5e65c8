// @ts-check
// The status page. Polls the node for INFO, CLUSTER NODES, SLOWLOG and its history. User-supplied data (names,
// keys, commands) is inserted only as text nodes, never as HTML.

const REFRESH_MS = 2000;
const TIMEOUT_MS = 8000;
const SLOTS = 16384;
const SHOWN_COMMANDS = 12;
const SHOWN_FINDINGS = 20;
const SHOWN_EVENTS = 15;

/** @typedef {Map<string, string>} Fields */
/** @typedef {{id: string, address: string, flags: string[], primary: string, linked: boolean, slots: number[][], moves: string[]}} Peer */
/** @typedef {{severity: string, problem: string, fix: string}} Finding */
/** @typedef {{status: string, findings: Finding[], advice: Finding[], not_checked: string[], nodes: {id: string | null, zone: string | null}[]}} Health */
/** @typedef {{text: string, kind?: string, color?: string, share?: number, link?: string}} Cell */
/** @typedef {{time_ms: number, duration_ms: number, cause: string, detail: string, advice: string}} Stall */
/** @typedef {{start_ms: number, end_ms: number, step_ms: number, series: Record<string, number[]>, stall_count: number, stalls: Stall[]}} Recording */
/** @typedef {[title: string, format: (value: number) => string, series: string, thinSeries?: string]} Plot */

/** @type {Plot[]} */
const PLOTS = [
  ["Throughput", (value) => `${count(value)}/s`, "commands"],
  ["Latency p99 (thin: max)", (us) => (us < 10000 ? `${count(us)} µs` : `${count(us / 1000)} ms`), "p99_us", "max_us"],
  ["Busiest core", (value) => `${value} %`, "core_cpu_percent"],
  ["Data (thin: RSS)", (kib) => size(1024 * kib), "memory_kib", "rss_kib"],
  ["Replication lag", (kib) => size(1024 * kib), "lag_kib"],
  ["Clients", count, "clients"],
];

/** @type {{at: number, info: Fields} | null} */
let before = null;

/** The findings on display, as JSON. */
let shownFindings = "";

/** @param {string} id @returns {HTMLElement} */
function element(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`no element ${id}`);
  return found;
}

/** @param {string} path @returns {Promise<string>} */
async function fetchText(path) {
  const response = await fetch(path, { cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });
  const text = await response.text();
  if (!response.ok) throw new Error(text.trim().split("\n").pop() || response.statusText);
  return text;
}

/** Parses `a:b` lines. @param {string} text @returns {Fields} */
function readInfo(text) {
  const lines = text.split(/\r?\n/).filter((line) => line.includes(":"));
  return new Map(lines.map((line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 1)]));
}

/** Parses `a=1,b=2`. @param {string | undefined} line @returns {Fields} */
function readParts(line) {
  const parts = (line ?? "").split(",").filter((part) => part.includes("="));
  return new Map(parts.map((part) => [part.slice(0, part.indexOf("=")), part.slice(part.indexOf("=") + 1)]));
}

/** @param {Fields} fields @param {string} name @returns {number} */
function number(fields, name) {
  return Number(fields.get(name) ?? 0) || 0;
}

/** @param {string} text @returns {Peer[]} */
function readNodes(text) {
  return text.split("\n").filter(Boolean).map((line) => {
    const [id, address, flags, primary, , , , link, ...rest] = line.split(" ");
    const slots = rest.filter((field) => !field.startsWith("[")).map((field) => {
      const [first, last] = field.split("-").map(Number);
      return [first, last ?? first];
    });
    const moves = rest.filter((field) => field.startsWith("["));
    return { id, address: address.split("@")[0], flags: flags.split(","), primary, linked: link === "connected", slots, moves };
  });
}

/** @param {number} bytes @returns {string} */
function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (bytes >= 1024 && unit < units.length - 1) {
    bytes /= 1024;
    unit += 1;
  }
  return `${unit === 0 ? bytes : bytes.toFixed(1)} ${units[unit]}`;
}

/** @param {number} seconds @returns {string} */
function duration(seconds) {
  const [days, hours, minutes] = [Math.floor(seconds / 86400), Math.floor(seconds / 3600) % 24, Math.floor(seconds / 60) % 60];
  if (days) return `${days} d ${hours} h`;
  if (hours) return `${hours} h ${minutes} min`;
  return minutes ? `${minutes} min` : `${Math.floor(seconds)} s`;
}

/** @param {number} value @returns {string} */
function count(value) {
  return Math.round(value).toLocaleString("en");
}

/** Fills a table. @param {string} id @param {string[]} heads @param {Cell[][]} rows @param {string} none */
function fillTable(id, heads, rows, none) {
  const table = element(id);
  const head = document.createElement("tr");
  heads.forEach((text, column) => {
    const cell = document.createElement("th");
    cell.textContent = text;
    if (rows[0]?.[column]?.kind === "number") cell.className = "number";
    head.append(cell);
  });
  const lines = rows.map((row) => {
    const line = document.createElement("tr");
    row.forEach(({ text, kind, color, share, link }) => {
      const cell = document.createElement("td");
      if (color) {
        const swatch = document.createElement("span");
        swatch.className = "swatch";
        swatch.style.background = color;
        cell.append(swatch);
      }
      if (link) {
        cell.append(Object.assign(document.createElement("a"), { href: link, textContent: text }));
      } else if (share === undefined) {
        cell.append(text);
      } else {
        const meter = document.createElement("meter");
        Object.assign(meter, { min: 0, max: 1, value: share, title: text });
        cell.append(meter, ` ${text}`);
      }
      if (kind) cell.className = kind;
      line.append(cell);
    });
    return line;
  });
  if (rows.length) {
    table.replaceChildren(head, ...lines);
  } else {
    const line = document.createElement("caption");
    line.textContent = none;
    table.replaceChildren(line);
  }
}

/** @param {Fields} info */
function showFigures(info) {
  const keys = [...info].filter(([name]) => /^db\d+$/.test(name)).reduce((sum, [, line]) => sum + number(readParts(line), "keys"), 0);
  const [hits, misses] = [number(info, "keyspace_hits"), number(info, "keyspace_misses")];
  const limit = number(info, "maxmemory");
  /** @type {[string, string][]} */
  const figures = [
    ["commands/s", count(number(info, "instantaneous_ops_per_sec"))],
    ["clients", count(number(info, "connected_clients"))],
    ["keys", count(keys)],
    ["memory", size(number(info, "used_memory")) + (limit ? ` of ${size(limit)}` : "")],
    ["hit rate", hits + misses ? `${((100 * hits) / (hits + misses)).toFixed(1)} %` : "–"],
    ["expired, evicted", `${count(number(info, "expired_keys"))}, ${count(number(info, "evicted_keys"))}`],
    ["unsaved changes", count(number(info, "rdb_changes_since_last_save"))],
    ["uptime", duration(number(info, "uptime_in_seconds"))],
  ];
  element("figures").replaceChildren(...figures.map(([name, value]) => {
    const [group, term, text] = [document.createElement("div"), document.createElement("dt"), document.createElement("dd")];
    term.textContent = name;
    text.textContent = value;
    group.append(term, text);
    return group;
  }));
}

/**
 * Draws series from zero to their peak, with gaps where the node took no sample. Latency has a logarithmic scale.
 * @param {Recording} recording @param {Plot} plot @returns {DocumentFragment}
 */
function drawPlot({ start_ms, end_ms, step_ms, series, stalls }, [title, format, name, thinName = ""]) {
  const [times, values, thin, isLatency] = [series.time_ms, series[name], series[thinName] ?? [], name.endsWith("_us")];
  const peak = Math.max(0, ...values, ...thin);
  const scale = (/** @type {number} */ value) => (isLatency ? Math.log1p(value / 20) : value);
  const x = (/** @type {number} */ time) => (300 * Math.min(1, Math.max(0, (time - start_ms) / (end_ms - start_ms)))).toFixed(1);
  const isKnown = (/** @type {number} */ index) => values[index] > (isLatency ? 0 : -1);
  const line = (/** @type {number[]} */ points) => points.map((value, index) => {
    if (!isKnown(index)) return "";
    const point = `${x(times[index])},${(100 * (1 - scale(value) / scale(peak || 1))).toFixed(1)}`;
    // "h0" makes an isolated sample visible as a dot.
    return isKnown(index - 1) && times[index] - times[index - 1] < 2 * step_ms ? `L${point}` : `M${point}h0`;
  });
  const marks = stalls.map(({ time_ms, duration_ms }) => `M${x(time_ms)},0V100H${x(time_ms + duration_ms)}V0z`);
  const figure = document.importNode(/** @type {HTMLTemplateElement} */ (element("plot")).content, true);
  const paths = [marks, line(thin), line(values)];
  figure.querySelectorAll("path").forEach((path, index) => path.setAttribute("d", paths[index].join("")));
  figure.querySelector("svg")?.setAttribute("aria-label", `${title} over time`);
  figure.querySelectorAll("time").forEach((label, index) => {
    label.textContent = new Date(start_ms + (index * (end_ms - start_ms)) / 2).toLocaleTimeString();
  });
  const [latest, highest] = [document.createElement("b"), document.createElement("span")];
  latest.textContent = isKnown(values.length - 1) ? format(values[values.length - 1]) : "–";
  highest.textContent = peak ? `${isLatency ? "log, " : ""}peak ${format(peak)}` : "";
  figure.querySelector("figcaption")?.append(`${title} `, latest, highest);
  return figure;
}

/** Shows the period that the URL's fragment selects. */
async function showHistory() {
  const text = await fetchText(`history?${location.hash.slice(1)}`).catch((error) => {
    if (location.hash !== "#previous") throw error;
    element("period").textContent = error.message;
    for (const id of ["plots", "stalls"]) element(id).replaceChildren();
  });
  if (!text) return;
  /** @type {Recording} */
  const recording = JSON.parse(text);
  const time = (/** @type {number} */ ms) => new Date(ms).toLocaleString();
  element("period").textContent = `${time(recording.start_ms)} to ${time(recording.end_ms)}`;
  element("plots").replaceChildren(...PLOTS.map((plot) => drawPlot(recording, plot)));
  const longest = recording.stalls.sort((a, b) => b.duration_ms - a.duration_ms);
  const rows = longest.map(({ time_ms, duration_ms, cause, detail, advice }) => [
    { text: time(time_ms), link: location.hash === "#previous" ? "#previous" : `#seconds=300&until=${Math.round(time_ms / 1000) + 150}` },
    { text: `${count(duration_ms)} ms`, kind: "number" },
    { text: cause, kind: "bad" },
    { text: detail },
    { text: advice, kind: "advice" },
  ]);
  element("stalls-title").textContent = rows.length ? `Stalls (${count(recording.stall_count)}), longest first` : "Stalls";
  fillTable("stalls", ["time", "duration", "cause", "detail", "advice"], rows, "None in this period.");
}

/** @param {Fields} info @param {number} at */
function showCores(info, at) {
  const rows = [...info].filter(([name]) => /^core\d+$/.test(name)).map(([name, line]) => {
    const [core, old] = [readParts(line), readParts(before?.info.get(name))];
    const seconds = before ? (at - before.at) / 1000 : 0;
    /** @param {string} field @returns {number} */
    const rate = (field) => (seconds && old.size ? Math.max(0, number(core, field) - number(old, field)) / seconds : 0);
    const busy = Math.min(1, rate("cpu_usec") / 1e6);
    return [
      { text: name.slice(4) },
      { text: `${Math.round(100 * busy)} %`, share: busy },
      { text: count(rate("commands")), kind: "number" },
      { text: count(rate("hops")), kind: "number" },
      { text: count(number(core, "clients")), kind: "number" },
      { text: count(number(core, "slots")), kind: "number" },
      { text: count(number(core, "keys")), kind: "number" },
      { text: size(number(core, "bytes")), kind: "number" },
    ];
  });
  element("cores-title").textContent = `Data cores: ${number(info, "active_cores")} of ${number(info, "data_cores")} active`;
  fillTable("cores", ["core", "CPU", "commands/s", "forwarded/s", "clients", "slots", "keys", "data"], rows, "");
}

/** Describes how many slots a node is migrating and importing. @param {Peer} node @returns {string} */
function describeMigrations({ moves }) {
  const [out, all] = [moves.filter((slot) => slot.includes("->-")).length, moves.length];
  return [out && `${out} slots migrating`, all - out && `${all - out} slots importing`].filter(Boolean).join(", ");
}

/** @param {Peer[]} nodes @param {Health} health @param {string | undefined} group */
function showCluster(nodes, health, group) {
  const zones = new Map(health.nodes.map(({ id, zone }) => [id, zone]));
  element("cluster").hidden = nodes.length === 0;
  element("cluster-title").textContent = group ? `Group ${group}` : "Cluster";
  element("slots").style.display = group ? "none" : "";
  const primaries = nodes.filter((node) => node.slots.length).sort((a, b) => a.slots[0][0] - b.slots[0][0]);
  const colors = new Map(primaries.map((node, place) => [node.id, `hsl(${(210 + place * 67) % 360} 50% 55%)`]));
  const ranges = primaries.flatMap((node) => node.slots.map(([first, last]) => ({ node, first, last }))).sort((a, b) => a.first - b.first);
  let next = 0;
  element("slots").replaceChildren(...ranges.map(({ node, first, last }) => {
    const part = document.createElement("span");
    part.style.marginLeft = `${(100 * (first - next)) / SLOTS}%`;
    part.style.width = `${(100 * (last + 1 - first)) / SLOTS}%`;
    part.style.background = colors.get(node.id) ?? "";
    part.title = `${first}-${last}: ${node.address}`;
    next = last + 1;
    return part;
  }));
  const shard = (/** @type {Peer} */ node) => (node.primary === "-" ? node.id : node.primary);
  const order = new Map(primaries.map((node, place) => [node.id, place]));
  const place = (/** @type {Peer} */ node) => order.get(shard(node)) ?? primaries.length;
  const rows = [...nodes].sort((a, b) => place(a) - place(b) || a.primary.length - b.primary.length).map((node) => {
    const flags = node.flags.filter((flag) => !["myself", "master", "slave", "nofailover", "group", "voter", "witness"].includes(flag));
    const healthy = flags.length === 0 && (node.linked || node.flags.includes("myself"));
    const slots = node.slots.reduce((sum, [first, last]) => sum + last + 1 - first, 0);
    const copy = node.primary !== "-" ? "replica" : group && !slots ? "none" : "primary";
    return [
      { text: node.address + (node.flags.includes("myself") ? " (this node)" : ""), color: colors.get(shard(node)) },
      { text: node.flags.includes("witness") ? "witness" : copy },
      { text: zones.get(node.id) ?? "–" },
      { text: healthy ? "ok" : flags.join(", ") || "not connected", kind: healthy ? "good" : "bad" },
      group ? { text: node.flags.includes("voter") ? "yes" : "no" } : { text: node.primary === "-" ? count(slots) : "", kind: "number" },
      { text: describeMigrations(node) },
    ];
  });
  fillTable("nodes", ["node", "role", "zone", "state", group ? "voter" : "slots", ""], rows, "");
}

/** @param {Fields} info */
function showReplication(info) {
  const offset = number(info, "master_repl_offset");
  const rows = [...info].filter(([name]) => /^slave\d+$/.test(name)).map(([, line]) => {
    const replica = readParts(line);
    const online = replica.get("state") === "online";
    return [
      { text: `${replica.get("ip")}:${replica.get("port")}` },
      { text: replica.get("state") ?? "", kind: online ? "good" : "bad" },
      { text: size(Math.max(0, offset - number(replica, "offset"))), kind: "number" },
      { text: `${number(replica, "lag")} s`, kind: "number" },
    ];
  });
  if (info.get("role") === "slave") {
    const up = info.get("master_link_status") === "up";
    const primary = `${info.get("master_host")}:${info.get("master_port")} (its primary)`;
    const silent = `${number(info, "master_last_io_seconds_ago")} s`;
    rows.push([{ text: primary }, { text: up ? "connected" : "not connected", kind: up ? "good" : "bad" }, { text: "", kind: "number" }, { text: silent, kind: "number" }]);
  }
  element("replication").hidden = rows.length === 0;
  fillTable("replicas", ["node", "state", "lag", "last contact"], rows, "");
}

/** @param {Fields} info */
function showCommands(info) {
  const commands = [...info].filter(([name]) => name.startsWith("cmdstat_")).map(([name, line]) => ({ name: name.slice(8), stats: readParts(line) }));
  commands.sort((a, b) => number(b.stats, "usec") - number(a.stats, "usec"));
  const all = commands.reduce((sum, { stats }) => sum + number(stats, "usec"), 0) || 1;
  const rows = commands.slice(0, SHOWN_COMMANDS).map(({ name, stats }) => {
    const share = number(stats, "usec") / all;
    const slowest = number(readParts(info.get(`latency_percentiles_usec_${name}`)), "p99");
    return [
      { text: name.replace("|", " ").toUpperCase() },
      { text: `${(100 * share).toFixed(1)} %`, share },
      { text: count(number(stats, "calls")), kind: "number" },
      { text: `${number(stats, "usec_per_call").toFixed(1)} µs`, kind: "number" },
      { text: slowest ? `${count(slowest)} µs` : "–", kind: "number" },
      { text: count(number(stats, "failed_calls") + number(stats, "rejected_calls")), kind: "number" },
    ];
  });
  fillTable("commands", ["command", "time", "calls", "mean", "p99", "errors"], rows, "None yet.");
}

/** @param {string} text */
function showSlow(text) {
  const rows = text.split("\n").filter(Boolean).map((line) => {
    const [, at, took, client, name, ...command] = line.split("\t");
    return [
      { text: new Date(Number(at) * 1000).toLocaleTimeString() },
      { text: `${(Number(took) / 1000).toFixed(1)} ms`, kind: "number" },
      { text: command.join("\t"), kind: "text" },
      { text: name ? `${client} ${name}` : client },
    ];
  });
  fillTable("slow", ["time", "duration", "command", "client"], rows, "None.");
}

/** @param {string} text */
function showEvents(text) {
  const rows = text.split("\n").filter(Boolean).reverse().map((line) => {
    const [at, ...what] = line.split("\t");
    return [{ text: new Date(Number(at)).toLocaleString() }, { text: what.join("\t"), kind: "text" }];
  });
  element("events").hidden = rows.length === 0;
  fillTable("happened", ["time", "message"], rows.slice(0, SHOWN_EVENTS), "");
}

/** @param {Finding[]} findings */
function showFindings(findings) {
  // Redrawing would clear the selection of someone who is copying a command.
  if (shownFindings === JSON.stringify(findings)) return;
  shownFindings = JSON.stringify(findings);
  element("problems").hidden = findings.length === 0;
  element("problems-title").textContent = findings.length > SHOWN_FINDINGS ? `Problems (${SHOWN_FINDINGS} of ${findings.length})` : "Problems";
  element("findings").replaceChildren(...findings.slice(0, SHOWN_FINDINGS).map(({ severity, problem, fix }) => {
    const [item, remedy] = [document.createElement("li"), document.createElement("code")];
    item.className = severity;
    remedy.textContent = fix;
    item.append(`${severity}: ${problem}`, remedy);
    return item;
  }));
}

/** @param {Fields} info @param {Peer[]} nodes @param {Health} health */
function showSummary(info, nodes, { status, findings, not_checked }) {
  const me = nodes.find((node) => node.flags.includes("myself"))?.address;
  const title = `coreslot ${me ?? `port ${info.get("tcp_port")}`}`;
  element("title").textContent = title;
  const zone = info.get("availability_zone");
  element("identity").textContent = `version ${info.get("coreslot_version")}${zone ? `, zone ${zone}` : ""}`;
  document.title = status === "critical" ? `! ${title}` : title;
  const outside = { witness: "Witness", none: "Not in a group yet" }[info.get("group_role") ?? ""];
  const role = outside ?? (info.get("role") === "slave" ? "Replica" : "Primary");
  const summary = element("summary");
  const more = findings.length > 1 ? ` (and ${findings.length - 1} more below)` : "";
  const verdict = findings.length ? `${role}: ${findings[0].problem}${more}.` : `${role}, healthy.`;
  summary.textContent = verdict + not_checked.map((subject) => ` Not checked: ${subject}.`).join("");
  summary.className = { ok: "good", warning: "warning" }[status] ?? "bad";
}

async function show() {
  try {
    const info = readInfo(await fetchText("info"));
    const at = performance.now();
    const [health, nodes, slow, events] = await Promise.all([
      fetchText("findings").then(JSON.parse),
      info.get("cluster_enabled") === "1" || info.has("group_name") ? fetchText("nodes").then(readNodes) : [],
      // Ignore failures here, so that a user with permission only for INFO still sees the rest of the page.
      fetchText("slowlog").catch(() => ""),
      fetchText("events").catch(() => ""),
      showHistory(),
    ]);
    showSummary(info, nodes, health);
    showFindings([...health.findings, ...health.advice]);
    showFigures(info);
    showCores(info, at);
    showCluster(nodes, health, info.get("group_name"));
    showReplication(info);
    showCommands(info);
    showSlow(slow);
    showEvents(events);
    before = { at, info };
  } catch (error) {
    const summary = element("summary");
    summary.textContent = `Update failed: ${error instanceof Error ? error.message : error}. The values below are stale.`;
    summary.className = "bad";
  }
  setTimeout(show, REFRESH_MS);
}

addEventListener("hashchange", showHistory);
show();
