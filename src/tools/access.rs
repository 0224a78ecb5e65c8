//! The connection options that all tools share.

use crate::node::simple_client::{Reply, SimpleClient};
use crate::tls::ClientOptions;
use clap::{Arg, ArgAction, ArgMatches, Command};
use std::ffi::OsString;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
const SOURCE_PASSWORD: &str = "CORESLOT_FROM_AUTH";

pub fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

pub fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

/// Fails if an argument is the URL of a server. Later errors would repeat it with its password.
pub fn reject_urls(arguments: &[OsString]) -> Result<(), &'static str> {
    let is_url = |argument: &OsString| {
        let text = argument.to_string_lossy().to_lowercase();
        let value =
            text.strip_prefix("--").and_then(|option| option.split_once('=')).map_or(&*text, |(_, value)| value);
        value
            .trim()
            .split_once("://")
            .is_some_and(|(scheme, _)| ["redis", "rediss", "valkey", "valkeys"].contains(&scheme))
    };
    match arguments.iter().any(is_url) {
        true => Err("an address must be HOST:PORT, not a URL. Use --user, --pass and --tls for the rest"),
        false => Ok(()),
    }
}

/// Makes every argument of `command` that takes an address or a node ID ignore stray whitespace, such as the carriage returns
/// of a list of hosts that was written on Windows.
pub fn trim_addresses(command: Command) -> Command {
    command.mut_args(|argument| {
        let name = argument.get_value_names().map_or(argument.get_id().as_str(), |names| names[0].as_str());
        if ["HOST:PORT", "NODE", "OLD", "NEW"].contains(&name) { argument.value_parser(trim_address) } else { argument }
    })
}

fn trim_address(text: &str) -> Result<String, String> {
    const BYTE_ORDER_MARK: char = '\u{feff}';
    let is_blank = |c: char| c.is_whitespace() || c == BYTE_ORDER_MARK;
    // A script may have appended the port to a line of such a list.
    let address = Vec::from_iter(text.split(':').map(|part| part.trim_matches(is_blank))).join(":");
    if address.contains(is_blank) || (address.is_empty() && !text.is_empty()) {
        return Err(format!("{text:?} has stray whitespace. Give one address per argument, and no blank lines"));
    }
    Ok(address)
}

/// The credentials, TLS options and timeout for connecting to the nodes.
#[derive(Clone)]
pub struct Access {
    user: Option<String>,
    /// The passwords to try in turn. An empty one stands for no login.
    passwords: Vec<String>,
    timeout: Duration,
    tls: Option<ClientOptions>,
    /// The prefix of the option names, for error messages: `from-` for the source of an import, otherwise empty.
    prefix: &'static str,
    /// The name of the environment variable that holds the password.
    variable: &'static str,
}

impl Access {
    pub fn arguments() -> [Arg; 9] {
        [
            option("pass", "PASSWORD", "The password [default: $REDISCLI_AUTH]").short('a'),
            option("user", "NAME", "The ACL user"),
            switch("tls", "Connect with TLS"),
            option("cert", "FILE", "The client certificate"),
            option("key", "FILE", "Its private key"),
            option("cacert", "FILE", "The CA certificate that verifies the nodes"),
            option("cacertdir", "DIR", "A directory of CA certificates"),
            option("sni", "HOST", "The TLS server name"),
            switch("insecure", "Do not verify the nodes' certificates"),
        ]
    }

    /// Returns the connection options for the source of an import. Their names have a prefix, as in `--from-pass`.
    pub fn source_arguments() -> [Arg; 9] {
        Access::arguments().map(|argument| {
            let name = format!("from-{}", argument.get_id());
            let help = argument.get_help().map(|help| help.to_string().replace("REDISCLI_AUTH", SOURCE_PASSWORD));
            argument.id(&name).long(name).short(None).help(help.unwrap_or_default())
        })
    }

    pub fn from_options(options: &ArgMatches) -> Access {
        Access::parse(options, "", "REDISCLI_AUTH")
    }

    pub fn from_source_options(options: &ArgMatches) -> Access {
        Access::parse(options, "from-", SOURCE_PASSWORD)
    }

    fn parse(options: &ArgMatches, prefix: &'static str, variable: &'static str) -> Access {
        let text = |name: &str| options.get_one::<String>(&format!("{prefix}{name}")).cloned();
        let flag = |name: &str| options.get_flag(&format!("{prefix}{name}"));
        let password = text("pass").or_else(|| std::env::var(variable).ok());
        let [cert, key, ca_file, ca_dir] =
            ["cert", "key", "cacert", "cacertdir"].map(|name| text(name).map(Into::into));
        let tls = ClientOptions { cert, key, ca_file, ca_dir, sni: text("sni"), insecure: flag("insecure") };
        Access {
            user: text("user"),
            passwords: vec![password.unwrap_or_default()],
            tls: flag("tls").then_some(tls),
            prefix,
            variable,
            timeout: TIMEOUT,
        }
    }

    /// Sets how long a connection attempt or a command may take.
    pub fn with_timeout(self, timeout: Duration) -> Access {
        Access { timeout, ..self }
    }

    /// Adds a password for the nodes that reject the others.
    pub fn or_password(mut self, password: &str) -> Access {
        self.passwords.push(password.into());
        self
    }

    pub fn with_passwords(self, passwords: &[String]) -> Access {
        Access { passwords: passwords.into(), ..self }
    }

    pub fn passwords(&self) -> &[String] {
        &self.passwords
    }

    pub fn user(&self) -> &str {
        self.user.as_deref().unwrap_or("default")
    }

    /// Connects and authenticates. Also sends READONLY, so that the connection can read keys from a cluster replica.
    pub fn connect(&self, address: &str) -> Result<SimpleClient, String> {
        let mut client = SimpleClient::connect(address, self.timeout)
            .map_err(|error| format!("cannot connect to {address}: {error}"))?;
        let Access { prefix, variable, .. } = self;
        let options = format!("--{prefix}tls, --{prefix}cacert, --{prefix}cert");
        let explain = |error| format!("{address}: {}. Check whether that port uses TLS ({options})", describe(error));
        if let Some(tls) = &self.tls {
            client.start_tls(tls).map_err(explain)?;
        }
        let mut refusal = None;
        for password in &self.passwords {
            let login = ["AUTH"].into_iter().chain(self.user.as_deref()).chain([&**password]).map(Into::into).collect();
            let greeting = [login, vec![b"READONLY".to_vec()]];
            match client.pipeline(&greeting[usize::from(password.is_empty())..]).map_err(explain)?.remove(0) {
                Reply::Error(error) if error.starts_with("DENIED") || error.starts_with("ERR max number") => {
                    return Err(format!("{address}: {error}"));
                }
                Reply::Error(error) if !password.is_empty() || error.starts_with("NOAUTH") => {
                    refusal = refusal.or(Some(error))
                }
                _ => return Ok(client),
            }
        }
        // A server that does not know the AUTH command echoes its arguments, so strip them to hide the password.
        let error = refusal.as_deref().and_then(|error| error.split(", with args").next()).unwrap_or_default();
        Err(format!("{address}: {error} Check --{prefix}user, and --{prefix}pass or ${variable}"))
    }
}

/// Describes a connection error.
pub fn describe(error: std::io::Error) -> String {
    if error.kind() == std::io::ErrorKind::WouldBlock { "timed out".into() } else { error.to_string() }
}
