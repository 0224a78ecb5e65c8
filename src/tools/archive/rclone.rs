//! Runs rclone, which does every remote transfer and finds the credentials.

use crate::tools::Result;
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// The exit statuses for a missing directory and a missing file.
const NOT_FOUND: [i32; 2] = [3, 4];
/// The memory for the chunks of one upload, unless a single chunk is larger.
const UPLOAD_MIB: u64 = 32;
const MAX_MESSAGE: u64 = 1 << 20;

/// A running rclone. Dropping it kills the process first, so that it does not take a closed pipe for the end of an upload.
pub struct Rclone {
    child: Child,
    log: std::fs::File,
    /// Dropping this ends the reminders.
    _running: Sender<()>,
}

impl Rclone {
    /// Starts `rclone ARGUMENTS -- TARGET`. `size` is an upper estimate of the bytes to upload.
    pub fn start(arguments: &[&str], target: &str, size: u64) -> Result<Rclone> {
        let log = tempfile::tempfile().map_err(super::no_scratch_space)?;
        let mut command = Command::new("rclone");
        command.args(arguments).args(["--ask-password=false", "--progress=false", "--", target]);
        command.envs(defaults(target, size).into_iter().filter(|(name, _)| std::env::var_os(name).is_none()));
        // Older versions fail if this is set. `defaults` passes it on under rclone's name.
        if target.starts_with(':') {
            command.env_remove("AWS_CA_BUNDLE");
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log.try_clone().map_err(super::no_scratch_space)?);
        match command.spawn() {
            Ok(child) => Ok(Rclone { child, log, _running: remind(format!("rclone {} {target}", arguments[0])) }),
            Err(error) if error.kind() == ErrorKind::NotFound => Err(
                "remote locations need rclone on PATH: run apt-get install rclone, or see https://rclone.org/install"
                    .into(),
            ),
            Err(error) => Err(format!("cannot run rclone: {error}")),
        }
    }

    pub fn send(&mut self, bytes: &[u8]) -> Result {
        let sent = self.child.stdin.as_mut().map_or(Err(ErrorKind::BrokenPipe.into()), |input| input.write_all(bytes));
        sent.map_err(|error| self.finish().err().unwrap_or_else(|| format!("rclone: {error}")))
    }

    /// Ends the input, and waits for the exit. Returns whether the target exists.
    pub fn finish(&mut self) -> Result<bool> {
        let status = self.child.wait().map_err(|error| format!("rclone: {error}"))?;
        if status.success() || status.code().is_some_and(|code| NOT_FOUND.contains(&code)) {
            return Ok(status.success());
        }
        let mut log = Vec::new();
        _ = self.log.rewind().and_then(|()| (&self.log).take(MAX_MESSAGE).read_to_end(&mut log));
        let log = String::from_utf8_lossy(&log);
        // Each message starts with its date, and may have several lines.
        let last = log.rfind("\n2").map_or(&*log, |at| &log[at..]);
        Err(format!("rclone failed ({status}): {}", Vec::from_iter(last.split_whitespace()).join(" ")) + remedy(&log))
    }
}

/// Returns the remedy for a known failure of old versions, as a sentence to append.
fn remedy(log: &str) -> &'static str {
    if log.contains("corrupted on transfer") {
        ". If the bucket uses SSE-KMS, set RCLONE_S3_SERVER_SIDE_ENCRYPTION=aws:kms"
    } else if std::env::var_os("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").is_some() {
        ". EKS Pod Identity needs a newer rclone than Debian 12's: install one, or use an IAM role for the service account"
    } else {
        ""
    }
}

impl Read for Rclone {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.child.stdout.as_mut().map_or(Ok(0), |output| output.read(buffer))
    }
}

impl Drop for Rclone {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

/// Reports at growing intervals that `command` still runs. rclone retries an unreachable server silently, for minutes.
fn remind(command: String) -> Sender<()> {
    let (running, ended) = channel();
    std::thread::spawn(move || {
        let mut interval = Duration::from_secs(10);
        while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            _ = writeln!(io::stderr(), "  waiting for {}", crate::base::escape::line(&command));
            interval *= 2;
        }
    });
    running
}

/// Returns the settings that apply unless the environment has others. A target that starts with a colon has no configuration.
fn defaults(target: &str, size: u64) -> Vec<(&'static str, String)> {
    // S3 allows 10,000 chunks, which are 5 MiB by default.
    let chunk_mib = (size >> 20).div_ceil(10_000);
    let mut settings = Vec::new();
    if chunk_mib > 5 {
        // Each chunk in flight is in memory.
        let concurrency = (UPLOAD_MIB / chunk_mib).clamp(1, 4);
        settings.push(("RCLONE_S3_CHUNK_SIZE", format!("{chunk_mib}M")));
        settings.push(("RCLONE_S3_UPLOAD_CONCURRENCY", concurrency.to_string()));
    }
    if target.starts_with(':') {
        let first = |names: &[&str]| names.iter().find_map(|name| std::env::var(name).ok());
        let endpoint = first(&["RCLONE_S3_ENDPOINT", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        settings.extend([
            ("RCLONE_S3_PROVIDER", if endpoint.is_some() { "Other" } else { "AWS" }.into()),
            ("RCLONE_S3_ENV_AUTH", first(&["RCLONE_S3_ACCESS_KEY_ID"]).is_none().to_string()),
            ("RCLONE_S3_NO_CHECK_BUCKET", "true".into()),
        ]);
        settings.extend(first(&["AWS_CA_BUNDLE"]).map(|path| ("RCLONE_CA_CERT", path)));
        settings.extend(endpoint.map(|url| ("RCLONE_S3_ENDPOINT", url)));
        settings.extend(first(&["AWS_REGION", "AWS_DEFAULT_REGION"]).map(|region| ("RCLONE_S3_REGION", region)));
    }
    settings
}
