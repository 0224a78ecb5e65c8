//! Parses FAILOVER. [`replication::failover`](crate::replication::failover) implements it.

use super::{Controller, parse_number, refusal};
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::BusCommand;
use crate::resp::Error;

#[derive(Debug, Default, PartialEq, Eq)]
struct FailoverOptions {
    target: Option<(String, u16)>,
    timeout: Option<u64>,
    force: bool,
    abort: bool,
}

impl Controller {
    pub(crate) fn fail_over(&mut self, command: &BusCommand, outgoing: &mut Outgoing) -> Result<(), Error> {
        if self.config.flag("cluster-enabled") {
            return Err(Error::new("ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."));
        }
        let FailoverOptions { target, timeout, force, abort } = parse(&command.args[1..])?;
        let mut done = Ok(());
        self.with_replication(outgoing, |replication| {
            done = if abort { replication.abort_failover() } else { replication.fail_over(target, timeout, force) };
        });
        done.map_err(refusal)
    }
}

fn parse(args: &[Vec<u8>]) -> Result<FailoverOptions, Error> {
    let mut options = FailoverOptions::default();
    let mut rest = args;
    while let [arg, after @ ..] = rest {
        rest = match (arg.to_ascii_lowercase().as_slice(), after) {
            (b"abort", []) if args.len() == 1 => {
                options.abort = true;
                after
            }
            (b"timeout", [time, after @ ..]) if options.timeout.is_none() => {
                let time = parse_number::<i64>(time)?;
                if time <= 0 {
                    return Err(Error::new("ERR FAILOVER timeout must be greater than 0"));
                }
                options.timeout = Some(time as u64);
                after
            }
            (b"to", [host, port, after @ ..]) if options.target.is_none() => {
                let port = parse_number::<i64>(port)?;
                // Port 0 matches no replica.
                let port = u16::try_from(port).unwrap_or(0);
                options.target = Some((String::from_utf8_lossy(host).into_owned(), port));
                after
            }
            (b"force", _) if !options.force => {
                options.force = true;
                after
            }
            _ => return Err(Error::Syntax),
        };
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_line(line: &str) -> Result<FailoverOptions, Error> {
        parse(&line.split_whitespace().map(|arg| arg.as_bytes().to_vec()).collect::<Vec<_>>())
    }

    #[test]
    fn the_words_may_come_in_any_order_but_only_once() {
        let options = read_line("timeout 100 FORCE to host 7000").unwrap();
        let target = Some(("host".to_owned(), 7000));
        assert_eq!(options, FailoverOptions { target, timeout: Some(100), force: true, abort: false });
        assert_eq!(read_line("").unwrap(), FailoverOptions::default());
        assert!(read_line("abort").unwrap().abort);
        for bad in
            ["abort force", "to host", "to a 1 to b 2", "timeout 1 timeout 2", "timeout 0", "soon", "force force"]
        {
            assert!(read_line(bad).is_err(), "{bad}");
        }
    }
}
