//! The HyperLogLog debugging commands: PFDEBUG and PFSELFTEST.

use super::{current, encoding_of};
use crate::exec::Exec;
use coreslot_resp::Error;
use coreslot_storage::store::Deadline;
use coreslot_storage::types::hyperloglog::{self as hll, Encoding, REGISTERS, dense, sparse};

/// The number of elements that PFSELFTEST adds. It is small so that the test does not stall other clients.
const SELFTEST_ELEMENTS: u64 = 10_000;

/// `PFDEBUG GETREG | DECODE | ENCODING | TODENSE key`
pub fn pfdebug(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[2]);
    let (db, now) = (exec.db, exec.now);
    let value = current(exec.stores, db, &key, now)?;
    let value = value.ok_or_else(|| Error::new("ERR The specified key does not exist"))?;
    let encoding = encoding_of(value)?;
    match args[1].to_ascii_lowercase().as_slice() {
        b"encoding" => exec.reply.simple(if encoding == Encoding::Dense { "dense" } else { "sparse" }),
        b"decode" if encoding == Encoding::Dense => return Err(Error::new("ERR HLL encoding is not sparse")),
        b"decode" => {
            let mut opcodes = Vec::new();
            for run in sparse::runs(hll::registers(value)) {
                let run = run?;
                opcodes.push(match (run.value, run.size) {
                    (0, 1) => format!("z:{}", run.length),
                    (0, _) => format!("Z:{}", run.length),
                    (value, _) => format!("v:{value},{}", run.length),
                });
            }
            exec.reply.bulk(opcodes.join(" ").as_bytes());
        }
        subcommand @ (b"getreg" | b"todense") => {
            let mut bytes = value.to_vec();
            hll::make_dense(&mut bytes)?;
            if subcommand == b"getreg" {
                exec.reply.array(REGISTERS);
                let registers = hll::registers(&bytes);
                (0..REGISTERS).for_each(|index| exec.reply.int(i64::from(dense::get(registers, index))));
            } else {
                exec.reply.int(i64::from(encoding == Encoding::Sparse));
            }
            if encoding == Encoding::Sparse {
                // The registers are the same, so WATCH and client tracking ignore the conversion.
                exec.store(key.slot).quietly(|store| store.set_string_owned(db, &key, bytes, Deadline::Keep, now));
                exec.changed(1);
            }
        }
        _ => return Err(Error::Bytes([b"ERR Unknown PFDEBUG subcommand '", args[1], b"'"].concat())),
    }
    Ok(())
}

/// `PFSELFTEST`: checks that both encodings give the same estimate, within the error bound. It adds far fewer elements than the
/// ten million that Redis uses.
pub fn pfselftest(exec: &mut Exec<'_>, _args: &[&[u8]]) -> Result<(), Error> {
    let failed = |what: &'static str| Error::new(format!("ERR TESTFAILED {what}"));
    let (mut sparse_hll, mut dense_hll) = (hll::new(), hll::new());
    hll::make_dense(&mut dense_hll)?;
    let mut checkpoint = 1;
    for number in 1..=SELFTEST_ELEMENTS {
        let element = (number ^ exec.now << 24).to_le_bytes();
        hll::add(&mut sparse_hll, &element, exec.settings.encodings.hll_sparse_bytes)?;
        hll::add_dense(&mut dense_hll, &element);
        if number < checkpoint {
            continue;
        }
        let count = hll::count(&sparse_hll)?;
        if count != hll::count(&dense_hll)? {
            return Err(failed("dense/sparse disagree"));
        }
        // Allow six times the standard error of 1.04 / sqrt(16384), rounded up so that small counts may be off by one.
        if count.abs_diff(number) as f64 > (number as f64 * 0.04875).ceil() {
            return Err(failed("Too big error."));
        }
        checkpoint *= 10;
    }
    exec.reply.ok();
    Ok(())
}
