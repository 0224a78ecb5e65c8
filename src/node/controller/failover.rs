//! Parses FAILOVER. [`replication::failover`](coreslot_replication::failover) implements it.

use super::{Handled, parse_number, refusal};
use coreslot_replication::Replication;
use coreslot_resp::Error;

#[derive(Debug, Default, PartialEq, Eq)]
struct FailoverOptions {
    target: Option<(String, u16)>,
    timeout: Option<u64>,
    force: bool,
    abort: bool,
}

pub fn execute(args: &[Vec<u8>], is_cluster: bool, replication: &mut Replication) -> Handled {
    if is_cluster {
        return Err(Error::new("ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."));
    }
    let FailoverOptions { target, timeout, force, abort } = parse(&args[1..])?;
    if abort { replication.abort_failover() } else { replication.fail_over(target, timeout, force) }.map_err(refusal)
}

/// Parses FAILOVER for a group, in which it can only name the replica.
pub(super) fn parse_target(args: &[Vec<u8>]) -> Result<Option<(String, u16)>, Error> {
    match parse(&args[1..])? {
        FailoverOptions { target, timeout: None, force: false, abort: false } => Ok(target),
        _ => Err(Error::new(
            "ERR In a group, FAILOVER takes only TO host port. See cluster-manual-failover-timeout and CLUSTER FAILOVER FORCE",
        )),
    }
}

fn parse(args: &[Vec<u8>]) -> Result<FailoverOptions, Error> {
    let (mut options, mut rest) = (FailoverOptions::default(), args.iter());
    while let Some(arg) = rest.next() {
        let mut value = || rest.next().ok_or(Error::Syntax);
        match arg.to_ascii_lowercase().as_slice() {
            b"abort" if args.len() == 1 => options.abort = true,
            b"force" if !options.force => options.force = true,
            b"timeout" if options.timeout.is_none() => match parse_number::<i64>(value()?)? {
                ..=0 => return Err(Error::new("ERR FAILOVER timeout must be greater than 0")),
                time => options.timeout = Some(time as u64),
            },
            b"to" if options.target.is_none() => {
                let host = String::from_utf8_lossy(value()?).into_owned();
                // An out-of-range port becomes 0, which matches no replica.
                options.target = Some((host, u16::try_from(parse_number::<i64>(value()?)?).unwrap_or(0)));
            }
            _ => return Err(Error::Syntax),
        }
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
    fn accepts_any_option_order_and_rejects_duplicates() {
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
