//! Every store against its real server. One binary, so that it is linked once.
#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

#[cfg(all(feature = "sqlite", feature = "postgres", feature = "redis"))]
mod backends;
#[cfg(all(feature = "files", feature = "s3"))]
mod blob_places;
mod blobs_conformance;
mod blobs_files;
mod blobs_s3;
mod cluster_conformance;
mod cluster_etcd;
mod cluster_postgres;
mod cluster_postgres_access;
mod cluster_records;
mod cluster_sqlite;
#[cfg(all(feature = "etcd", feature = "postgres"))]
mod election_conformance;
#[cfg(feature = "etcd")]
mod election_etcd;
#[cfg(all(feature = "etcd", feature = "postgres"))]
mod election_postgres;
#[cfg(feature = "etcd")]
mod etcd_support;
mod etcd_versions;
#[cfg(all(feature = "sqlite", feature = "postgres"))]
mod object_plans;
#[cfg(all(feature = "sqlite", feature = "postgres"))]
mod objects;
mod oplog_audit;
mod oplog_audit_layers;
mod oplog_conformance;
mod oplog_frozen;
#[cfg(all(feature = "sqlite", feature = "postgres", feature = "redis"))]
mod oplog_marks;
mod oplog_memory;
mod oplog_postgres;
mod oplog_redis;
mod oplog_sqlite;
mod oplog_sqlite_layers;
mod oplogs;
mod partitions;
#[cfg(feature = "postgres")]
mod postgres_charsets;
#[cfg(all(feature = "etcd", feature = "postgres"))]
mod postgres_failover;
#[cfg(all(feature = "etcd", feature = "postgres"))]
mod postgres_outages;
#[cfg(feature = "postgres")]
mod postgres_poolers;
#[cfg(all(feature = "etcd", feature = "postgres"))]
mod postgres_sessions;
#[cfg(feature = "postgres")]
mod postgres_urls;
#[cfg(all(feature = "etcd", feature = "postgres"))]
mod postgres_vacuum;
#[cfg(all(feature = "sqlite", feature = "postgres"))]
mod tables;
mod writes;
