//! Which services and versions the executors run, for the status.

use super::View;
use super::reports::list;
use crate::ids::{ExecutorName, ServiceName};
use crate::program::{AGENTS_SERVICE, Program};
use crate::report::ProgramStatus;
use crate::status::ClusterStatus;
use std::collections::BTreeMap;

impl View {
    /// Lists what the executors run, and notes a mix of services. Leaves out those that this leader has not heard yet.
    pub(super) fn add_programs(&self, status: &mut ClusterStatus) {
        let mut programs = BTreeMap::<_, Vec<_>>::new();
        let mut services = BTreeMap::<_, Vec<_>>::new();
        for executor in status.executors.iter().filter(|it| !it.superseded) {
            let Some(program) = self.records.get(executor.id).and_then(|it| it.program.as_deref()) else { continue };
            programs.entry(program).or_default().push(executor.name.clone());
            let service = program.service.as_ref().map(ServiceName::as_str);
            services.entry(service).or_default().push(&executor.name);
        }
        status.notes.extend(mixed_services(services));
        let listed = |(program, executors): (&Program, _)| ProgramStatus { program: program.clone(), executors };
        status.programs = programs.into_iter().map(listed).collect();
        status.version = self.settings.program.version.clone();
    }
}

/// Notes that warn if several services share the cluster. A library host that names no service could belong to any
/// service. So it causes a warning only if the cluster also has agent executors.
fn mixed_services(mut services: BTreeMap<Option<&str>, Vec<&ExecutorName>>) -> Vec<String> {
    const REMEDY: &str = "give each its own cluster, and set cluster.service";
    let names = |names: &[&ExecutorName]| list(names.iter().map(ToString::to_string), ", ");
    let mut notes = Vec::new();
    if let Some(agents) = services.remove(&Some(AGENTS_SERVICE))
        && !services.is_empty()
    {
        let hosts: Vec<_> = services.values().flatten().copied().collect();
        notes.push(format!(
            "agents ({}) and library hosts ({}) split the shards; {REMEDY}",
            names(&agents),
            names(&hosts)
        ));
    }

    let named: Vec<_> =
        services.into_iter().filter_map(|(service, hosts)| Some(format!("{} ({})", service?, names(&hosts)))).collect();
    if named.len() > 1 {
        notes.push(format!("different services split the shards: {}; {REMEDY}", list(named.into_iter(), ", ")));
    }
    notes
}
