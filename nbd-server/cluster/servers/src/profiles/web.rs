//! The servers of a phone system's web interface.

use crate::{Pooled, Profile};

pub(super) const APACHE: Profile = Profile {
    name: "Apache",
    processes: &["apache2"],
    scratch: &["/var/lib/apache2"],
    settings: &[
        "/etc/apache2/envvars",
        "/etc/apache2/sites-enabled",
        "/etc/httpd/conf.d",
    ],
    shared_settings: &["/etc/apache2", "/etc/httpd"],
    pooled: Pooled::with_units(&["apache2", "httpd"]),
    ..Profile::EMPTY
};

pub(super) const NGINX: Profile = Profile {
    name: "nginx",
    scratch: &["/var/lib/nginx"],
    shared_settings: &["/etc/nginx"],
    ..Profile::EMPTY
};

pub(super) const PHP: Profile = Profile {
    name: "PHP",
    scratch: &["/var/lib/php"],
    shared_settings: &["/etc/php", "/etc/php.d"],
    ..Profile::EMPTY
};
