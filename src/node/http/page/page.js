// @ts-check
// The status page. Polls the node for INFO, CLUSTER NODES and SLOWLOG, and displays the results. User-supplied data (names,
// keys, commands) is inserted only as text nodes, never as HTML.

const REFRESH_MS = 2000;
const TIMEOUT_MS = 8000;
const HISTORY_MS = 5 * 60 * 1000;
const SLOTS = 16384;
const SHOWN_COMMANDS = 12;
const SHOWN_FINDINGS = 20;
const SHOWN_EVENTS = 15;

/** @typedef {Map<string, string>} Fields */
/** @typedef {{id: string, address: string, flags: string[], primary: string, linked: boolean, slots: number[][], moves: string[]}} Peer */
/** @typedef {{severity: string, problem: string, fix: string}} Finding */
/** @typedef {{status: string, findings: Finding[], not_checked: string[], nodes: {id: string | null, zone: string | null}[]}} Health */
/** @typedef {{text: string, kind?: string, color?: string, share?: number}} Cell */
/** @typedef {{at: number, throughput: number, p99: number, memory: number}} Sample NaN marks an unknown value. */

/** @type {{at: number, info: Fields, latency: Fields | null} | null} */
let before = null;

/** The findings on display, as JSON. */
let shownFindings = "";

/** @type {Sample[]} */
let samples = [];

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
    row.forEach(({ text, kind, color, share }) => {
      const cell = document.createElement("td");
      if (color) {
        const swatch = document.createElement("span");
        swatch.className = "swatch";
        swatch.style.background = color;
        cell.append(swatch);
      }
      if (share === undefined) {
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
 * Returns the p99 latency of the calls made between two snapshots of the histogram, as the upper bound of its bucket.
 * INFO's percentiles cover the whole uptime, so they would hide a spike.
 * @param {Fields} earlier @param {Fields} later @returns {number}
 */
function intervalP99(earlier, later) {
  const buckets = [...later.keys()].map((bound) => [Number(bound), number(later, bound) - number(earlier, bound)]);
  const total = buckets.reduce((sum, [, calls]) => sum + calls, 0);
  if (total === 0 || buckets.some(([, calls]) => calls < 0)) return NaN;
  let seen = 0;
  return buckets.find(([, calls]) => (seen += calls) >= 0.99 * total)?.[0] ?? NaN;
}

/** @param {Fields} info @param {Fields | null} latency @param {number} at @returns {Sample} */
function measure(info, latency, at) {
  const sample = { at, throughput: NaN, p99: NaN, memory: number(info, "used_memory") };
  // A restart or CONFIG RESETSTAT resets the counters.
  if (!before || before.info.get("run_id") !== info.get("run_id")) return sample;
  const commands = number(info, "total_commands_processed") - number(before.info, "total_commands_processed");
  if (commands < 0) return sample;
  const p99 = before.latency && latency ? intervalP99(before.latency, latency) : NaN;
  return { ...sample, throughput: (1000 * commands) / (at - before.at), p99 };
}

/** @param {Sample} sample */
function addSample(sample) {
  samples = [...samples.filter(({ at }) => sample.at - at <= HISTORY_MS), sample];
  plot("throughput", (value) => `${count(value)}/s`);
  plot("p99", (value) => `≤ ${count(value)} µs`);
  plot("memory", size);
}

/**
 * Draws a metric on a scale from zero to its peak, with gaps for unknown values.
 * @param {"throughput" | "p99" | "memory"} metric @param {(value: number) => string} format
 */
function plot(metric, format) {
  const latest = samples[samples.length - 1];
  const peak = Math.max(0, ...samples.map((sample) => sample[metric]).filter(Number.isFinite));
  const steps = samples.map((sample, index) => {
    if (!Number.isFinite(sample[metric])) return "";
    const [x, y] = [300 * (1 - (latest.at - sample.at) / HISTORY_MS), 100 * (1 - sample[metric] / (peak || 1))];
    const point = `${x.toFixed(1)},${y.toFixed(1)}`;
    // "h0" makes an isolated sample visible as a dot.
    return Number.isFinite(samples[index - 1]?.[metric]) ? `L${point}` : `M${point}h0`;
  });
  element(`${metric}-line`).setAttribute("d", steps.join(""));
  element(`${metric}-now`).textContent = Number.isFinite(latest[metric]) ? format(latest[metric]) : "–";
  element(`${metric}-peak`).textContent = peak ? `peak ${format(peak)}` : "";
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
  fillTable("cores", ["core", "CPU", "commands/s", "forwarded/s", "clients", "slots", "keys", "data"], rows, "");
}

/** Describes how many slots a node is migrating and importing. @param {Peer} node @returns {string} */
function describeMigrations({ moves }) {
  const [out, all] = [moves.filter((slot) => slot.includes("->-")).length, moves.length];
  return [out && `${out} slots migrating`, all - out && `${all - out} slots importing`].filter(Boolean).join(", ");
}

/** @param {Peer[]} nodes @param {Health} health */
function showCluster(nodes, health) {
  const zones = new Map(health.nodes.map(({ id, zone }) => [id, zone]));
  element("cluster").hidden = nodes.length === 0;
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
    const flags = node.flags.filter((flag) => !["myself", "master", "slave", "nofailover"].includes(flag));
    const healthy = flags.length === 0 && (node.linked || node.flags.includes("myself"));
    const slots = node.slots.reduce((sum, [first, last]) => sum + last + 1 - first, 0);
    return [
      { text: node.address + (node.flags.includes("myself") ? " (this node)" : ""), color: colors.get(shard(node)) },
      { text: node.primary === "-" ? "primary" : "replica" },
      { text: zones.get(node.id) ?? "–" },
      { text: healthy ? "ok" : flags.join(", ") || "not connected", kind: healthy ? "good" : "bad" },
      { text: node.primary === "-" ? count(slots) : "", kind: "number" },
      { text: describeMigrations(node) },
    ];
  });
  fillTable("nodes", ["node", "role", "zone", "state", "slots", ""], rows, "");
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
  const role = info.get("role") === "slave" ? "Replica" : "Primary";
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
    const [health, nodes, slow, events, latency] = await Promise.all([
      fetchText("findings").then(JSON.parse),
      info.get("cluster_enabled") === "1" ? fetchText("nodes").then(readNodes) : [],
      // Ignore failures here, so that a user with permission only for INFO still sees the rest of the page.
      fetchText("slowlog").catch(() => ""),
      fetchText("events").catch(() => ""),
      fetchText("latency").then(readInfo, () => null),
    ]);
    showSummary(info, nodes, health);
    showFindings(health.findings);
    showFigures(info);
    addSample(measure(info, latency, at));
    showCores(info, at);
    showCluster(nodes, health);
    showReplication(info);
    showCommands(info);
    showSlow(slow);
    showEvents(events);
    before = { at, info, latency };
  } catch (error) {
    addSample({ at: performance.now(), throughput: NaN, p99: NaN, memory: NaN });
    const summary = element("summary");
    summary.textContent = `Update failed: ${error instanceof Error ? error.message : error}. The values below are stale.`;
    summary.className = "bad";
  }
  setTimeout(show, REFRESH_MS);
}

show();
