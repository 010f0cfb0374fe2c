//! Checks the settings that a maker's script makes only on the host on which it runs.

use std::io;
use std::path::Path;
use std::process::Command;

use repl_base::system::step;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::host::bounded;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::containers::{self, Engine};
use repl_service::systems::bound_directories;
use servers::Bundle;

/// A new standby has neither the containers nor their files, so the config decides.
fn among(service: &ServiceConfig) -> impl Iterator<Item = &'static Bundle> {
    let is_marked = |mark: &&str| {
        let mut paths = bound_directories(service).chain(&service.carry);
        paths.any(|path| path.to_string_lossy().contains(mark))
            || service.units.iter().any(|unit| unit.contains(mark))
    };
    let has_containers = containers::are_among(&service.units);
    servers::bundles().filter(move |bundle| has_containers && bundle.marks.iter().any(is_marked))
}

pub(crate) fn problems(service: &ServiceConfig) -> Vec<Problem> {
    let mut found = Vec::new();
    for bundle in among(service) {
        let (name, ports) = (bundle.name, bundle.firewalld_service);
        for (key, value) in bundle.sysctls {
            let present = bounded::text(Path::new("/proc/sys").join(key.replace('.', "/")));
            if !present.is_ok_and(|text| text.trim() == *value) {
                let file = format!("/etc/sysctl.d/{key}.conf");
                let seen = format!("this host lacks a kernel setting that {name} needs");
                let remedy = format!("run echo {key}={value} > {file} && sysctl -p {file}");
                found.push(Problem::warning(Code::RiskyHost, seen).fix(remedy));
            }
        }
        let is_closed = lacks_ports(ports).unwrap_or_else(|why| {
            found.push(Problem::unchecked("firewalld", why));
            false
        });
        if is_closed {
            let seen = format!("this host's firewalld does not open the ports of {name}");
            let remedy = format!(
                "copy /etc/firewalld/services/{ports}.xml from the first host, and run \
                 firewall-cmd --reload && firewall-cmd --permanent --add-service={ports} && \
                 firewall-cmd --reload"
            );
            found.push(Problem::warning(Code::RiskyHost, seen).fix(remedy));
        }
    }
    found
}

/// Whether firewalld runs, and does not open the ports of its service `name`.
fn lacks_ports(name: &str) -> io::Result<bool> {
    let holds = |question: &str| {
        let mut command = Command::new("firewall-cmd");
        match step::attempt(command.arg(question), super::ANSWER_TIMEOUT, &|| false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            ended => Ok::<_, io::Error>(ended?.code == Some(0)),
        }
    };
    Ok(holds("--state")? && !holds(&format!("--query-service={name}"))?)
}

/// Returns the limits of the profile, and names the maker's containers that stay behind.
pub(super) fn limits(service: &ServiceConfig) -> Vec<String> {
    let mut found = Vec::new();
    for bundle in among(service).filter(|_| Engine::Docker.is_up()) {
        found.push(bundle.limits.to_owned());
        // The audit reports an engine that does not answer.
        for container in Engine::Docker.containers().unwrap_or_default() {
            let name = container.name().name;
            if name.starts_with(bundle.container_prefix)
                && container.is_running()
                && container.unit_among(&service.units).is_none()
            {
                found.push(format!(
                    "the container {name} stays on this host. To move it with the service, add \
                     --container {name}"
                ));
            }
        }
    }
    found
}
