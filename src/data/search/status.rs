//! The figures of one index, for FT.INFO.

use crate::budget::Budget;
use crate::index::Failures;
use crate::indexes::with_index;
use crate::schema::Schema;
use crate::wire::{Reader, Write};
use coreslot_resp::{Error, Reply};
use coreslot_storage::store::Store;
use std::sync::Arc;

#[derive(Default)]
pub struct Status {
    docs: u64,
    /// The estimated number of keys that remain to be read.
    unread: u64,
    is_indexing: bool,
    ids: u64,
    /// A term counts once for each store that has it.
    terms: u64,
    entries: u64,
    bytes: usize,
    doc_bytes: usize,
    vector_bytes: usize,
    failures: Failures,
}

impl Status {
    /// Does one step of indexing, and measures the index. Returns `None` if the store does not have it.
    pub fn of(store: &mut Store, schema: &Arc<Schema>, now: u64) -> Option<Status> {
        with_index(store, schema, |index, documents| {
            let is_indexing = !index.catch_up(documents, now, &mut None, &mut Budget::step());
            let tables = index.tables();
            let docs = tables.docs.count();
            // A key that was written during the scan is counted as a document and as unread.
            let unread = (index.unread(documents) as u64).min((documents.keys() as u64).saturating_sub(docs));
            Status {
                docs,
                unread: if is_indexing { unread } else { 0 },
                is_indexing,
                ids: tables.docs.end().into(),
                terms: tables.terms.len() as u64,
                entries: tables.docs.total_entries(),
                bytes: index.bytes(),
                doc_bytes: tables.docs.bytes(),
                vector_bytes: tables.vector_bytes(),
                failures: index.failures().clone(),
            }
        })
    }

    pub fn merge(&mut self, other: Status) {
        self.docs += other.docs;
        self.unread += other.unread;
        self.is_indexing |= other.is_indexing;
        self.ids += other.ids;
        self.terms += other.terms;
        self.entries += other.entries;
        self.bytes += other.bytes;
        self.doc_bytes += other.doc_bytes;
        self.vector_bytes += other.vector_bytes;
        self.failures.count += other.failures.count;
        self.failures.last = other.failures.last.or(self.failures.last.take());
    }

    /// Returns it in the form for another node.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let sizes = [self.bytes, self.doc_bytes, self.vector_bytes].map(|size| size as u64);
        let counts = [self.docs, self.unread, self.ids, self.terms, self.entries, self.failures.count];
        for number in counts.into_iter().chain(sizes).chain([self.is_indexing.into()]) {
            out.put_integer(number);
        }
        if let Some((key, field)) = &self.failures.last {
            out.put_bytes(key);
            out.put_count(*field);
        }
        out
    }

    pub fn decode(schema: &Schema, bytes: &[u8]) -> Result<Status, Error> {
        /// The sum for all nodes of a cluster must not overflow.
        const LIMIT: usize = usize::MAX >> 16;
        let (mut status, reader) = (Status::default(), &mut Reader(bytes));
        let Status { docs, unread, ids, terms, entries, failures, .. } = &mut status;
        for count in [docs, unread, ids, terms, entries, &mut failures.count] {
            *count = reader.count(LIMIT)? as u64;
        }
        status.bytes = reader.count(LIMIT)?;
        status.doc_bytes = reader.count(status.bytes)?;
        status.vector_bytes = reader.count(status.bytes - status.doc_bytes)?;
        status.is_indexing = reader.flag()?;
        if !reader.0.is_empty() {
            status.failures.last = Some((reader.bytes()?.into(), reader.count(schema.fields.len() - 1)?));
        }
        Ok(status)
    }

    /// Writes the reply of FT.INFO.
    pub fn reply(&self, schema: &Schema, reply: &mut Reply<'_>) {
        let megabytes = |bytes: usize| bytes as f64 / f64::from(1 << 20);
        let inverted_bytes = self.bytes - self.doc_bytes - self.vector_bytes;
        // Some clients name new keys by `num_docs`, so it must not be too low while keys remain to be read.
        let docs = self.docs + self.unread;
        let counts = [
            ("num_docs", docs),
            ("max_doc_id", self.ids),
            ("num_terms", self.terms),
            ("num_records", self.entries),
            ("hash_indexing_failures", self.failures.count),
            ("indexing", self.is_indexing.into()),
        ];
        let figures = [
            ("percent_indexed", 1.0 - self.unread.max(self.is_indexing.into()) as f64 / docs.max(1) as f64),
            ("total_index_memory_sz_mb", megabytes(self.bytes)),
            ("inverted_sz_mb", megabytes(inverted_bytes)),
            ("doc_table_size_mb", megabytes(self.doc_bytes)),
            ("vector_index_sz_mb", megabytes(self.vector_bytes)),
            ("records_per_doc_avg", self.entries as f64 / self.docs.max(1) as f64),
            ("bytes_per_record_avg", inverted_bytes as f64 / self.entries.max(1) as f64),
        ];
        // Clients expect these fields. Their structures are part of the document table here, or do not exist.
        let absent = [
            "offset_vectors_sz_mb",
            "key_table_size_mb",
            "sortable_values_size_mb",
            "offsets_per_term_avg",
            "offset_bits_per_record_avg",
        ];
        reply.map(schema.described_pairs() + counts.len() + figures.len() + absent.len() + 1);
        schema.describe(reply);
        for (name, count) in counts {
            reply.field(name).int(count as i64);
        }
        for (name, figure) in figures.into_iter().chain(absent.map(|name| (name, 0.0))) {
            reply.field(name).double(figure);
        }
        let last = self.failures.last.as_ref();
        let error = last.map(|(_, field)| [b"Invalid value for field ", &*schema.fields[*field].name].concat());
        reply.field("Index Errors").map(3);
        reply.field("indexing failures").int(self.failures.count as i64);
        reply.field("last indexing error").bulk(error.as_deref().unwrap_or(b"N/A"));
        reply.field("last indexing error key").bulk(last.map_or(b"N/A", |(key, _)| key));
    }
}
