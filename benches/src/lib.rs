//! Compares `repld` with other NBD servers: `cargo side-by-side`.
//!
//! Every system serves a volume of the same size over a Unix socket. fio's NBD engine runs the same
//! jobs on each system in turn, for several rounds. All systems stay up throughout, and their order
//! changes from job to job, so background load affects them equally. The meaningful results are the
//! ratios within a round, and their median.
//!
//! The Criterion microbenchmarks are in `benches/`.
//!
//! | module | contents |
//! |---|---|
//! | [`storage`] | the directory for the stores, and the cost of a flush there |
//! | [`lower_bound`] | the minimum latency of a write at depth 1 |
//! | [`systems`], [`process`] | the servers and their durability promises |
//! | [`fault`] | faults that are injected into a `repld` node |
//! | [`jobs`], [`fio`], [`pgbench`] | the workloads and their measurements |
//! | [`day`] | a database's commits beside other loads, on a shaped link |
//! | [`cost`] | CPU time and system calls of the servers |
//! | [`run`] | the schedule of systems, jobs and rounds |
//! | [`results`] | medians, ratios and JSON |
//! | [`drift`] | drift detection for long runs |
//! | [`cloud_disk`], [`growth`] | a disk with a cloud's limits; costs that grow with age or size |
//! | [`table`], [`chart`] | the results as Markdown and SVG |

pub mod chart;
pub mod cloud_disk;
pub mod cost;
pub mod day;
pub mod drift;
pub mod error;
pub mod fault;
pub mod fio;
pub mod growth;
pub mod jobs;
pub mod lower_bound;
pub mod pgbench;
pub mod process;
pub mod results;
pub mod run;
pub mod storage;
pub mod systems;
pub mod table;
