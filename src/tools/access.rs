//! The connection options that all tools share.

use crate::node::simple_client::{Reply, SimpleClient};
use crate::tls::ClientOptions;
use clap::{Arg, ArgAction, ArgMatches};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

pub fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

pub fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

/// The credentials for all nodes.
#[derive(Clone)]
pub struct Access {
    login: Option<Vec<Vec<u8>>>,
    timeout: Duration,
    tls: Option<ClientOptions>,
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

    pub fn from_options(options: &ArgMatches) -> Access {
        let text = |name: &str| options.get_one::<String>(name).cloned();
        let password = text("pass").or_else(|| std::env::var("REDISCLI_AUTH").ok()).filter(|text| !text.is_empty());
        let login = password.map(|password| [Some("AUTH".into()), text("user"), Some(password)]);
        let [cert, key, ca_file, ca_dir] =
            ["cert", "key", "cacert", "cacertdir"].map(|name| text(name).map(Into::into));
        let tls =
            ClientOptions { cert, key, ca_file, ca_dir, sni: text("sni"), insecure: options.get_flag("insecure") };
        Access {
            login: login.map(|arguments| arguments.into_iter().flatten().map(String::into_bytes).collect()),
            tls: options.get_flag("tls").then_some(tls),
            timeout: TIMEOUT,
        }
    }

    /// Sets how long a connection attempt or a command may take.
    pub fn with_timeout(self, timeout: Duration) -> Access {
        Access { timeout, ..self }
    }

    /// Connects and authenticates. The connection may read from a replica.
    pub fn connect(&self, address: &str) -> Result<SimpleClient, String> {
        let mut client = SimpleClient::connect(address, self.timeout)
            .map_err(|error| format!("cannot connect to {address}: {error}"))?;
        let explain = |error| format!("{address}: {error}. Check whether that port uses TLS (--tls, --cacert, --cert)");
        if let Some(tls) = &self.tls {
            client.start_tls(tls).map_err(explain)?;
        }
        let greeting: Vec<_> = self.login.iter().cloned().chain([vec![b"READONLY".to_vec()]]).collect();
        match client.pipeline(&greeting).map_err(explain)?.remove(0) {
            Reply::Error(error) if self.login.is_some() || error.starts_with("NOAUTH") => {
                Err(format!("{address}: {error} Check --user, and --pass or $REDISCLI_AUTH"))
            }
            _ => Ok(client),
        }
    }
}
