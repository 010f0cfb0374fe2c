//! All code that reads or writes Pacemaker's configuration, the CIB.
//!
//! - [`xml`] and [`cib`] read it, and [`graph`] follows its groups and constraints.
//! - [`fences`] finds out what its fence devices do, and [`power`] whether they end a host.
//! - [`table`] has the advised settings, and [`build`] makes elements of them.
//! - [`layout`] puts a whole configuration together, and [`shells`] words it for crmsh and pcs.
//! - [`rules`] judges any configuration by the table, and [`from_drbd`] converts that of DRBD.
//! - [`needs`] lists the software that its resources need.
//! - [`view`] turns the answers of Pacemaker's tools into a fact for the verdict.
//!
//! These modules do no I/O, except that [`fences`] reads the clock for a ban with an end.
//! [`cibadmin`], [`votes`], [`host`], [`partner`], [`reporter`], [`risks`] and [`verb`] do I/O.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

#[macro_use]
extern crate repl_base;

mod build;
pub mod cib;
pub mod cibadmin;
mod fences;
pub mod from_drbd;
mod graph;
pub mod host;
mod layout;
mod needs;
pub mod partner;
mod power;
pub mod reporter;
pub mod risks;
pub mod rules;
mod shells;
mod table;
pub mod verb;
mod view;
mod votes;
pub mod xml;
