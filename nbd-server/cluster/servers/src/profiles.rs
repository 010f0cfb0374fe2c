//! The list of all profiles. A public module has constants for the server's protocol module.

pub mod asterisk;
pub mod freeswitch;
mod mariadb;
mod mysql;
mod portsip;
mod postgresql;
mod redis;
mod web;

use crate::{Bundle, Profile};

pub(crate) static BUNDLES: &[Bundle] = &[portsip::PORTSIP];

/// The units start in this order, so the databases come first.
pub(crate) static ALL: &[Profile] = &[
    mariadb::MARIADB,
    mysql::MYSQL,
    postgresql::DEBIAN,
    postgresql::RHEL,
    postgresql::PGDG,
    redis::REDIS,
    asterisk::ASTERISK,
    asterisk::FREEPBX,
    freeswitch::FREESWITCH,
    web::APACHE,
    web::NGINX,
    web::PHP,
];
