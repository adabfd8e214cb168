//! The persistent volumes of an instance as Mesos resources, and the operations that create them.

use caprock_jobs::Index;
use caprock_jobs::spec::{Spec, Volume};
use caprock_model::job_task::JobVolumeId;
use caprock_model::{Amount, Reservation, Resource, Resources, Scalar};
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::resource::disk_info::Persistence;
use caprock_proto::mesos::v1::{self, volume};

/// Returns the persistence ID of an instance's volume. `service` is a qualified name.
pub(crate) fn id(service: &str, Index(index): Index, name: &str) -> String {
    JobVolumeId {
        service,
        index,
        name,
    }
    .to_string()
}

/// Returns the volumes of one instance among `resources`, with their names.
pub(crate) fn of_instance<'a>(
    resources: &'a Resources,
    role: &'a str,
    job: &str,
    index: Index,
) -> impl Iterator<Item = (&'a str, &'a Resource)> + use<'a> {
    let service = job.to_owned();
    resources.iter().filter_map(move |entry| {
        let id = JobVolumeId::parse(entry.persistence_id()?)?;
        let is_own = id.service == service && id.index == index.0;
        (is_own && entry.reservation_role()?.as_str() == role).then_some((id.name, entry))
    })
}

/// Returns a volume with another role and ID. Returns `None` if the agent's flags reserve its disk
/// for a role that does not include the new one.
pub(crate) fn renamed(volume: &Resource, role: &str, id: &str) -> Option<Resource> {
    let mut fixed = volume.clone();
    while let [earlier @ .., _] = fixed.reservations()
        && fixed.is_dynamically_reserved()
    {
        fixed = fixed.with_reservations(earlier);
    }
    let mut stack = fixed.reservations().to_vec();
    let is_reserved = fixed
        .reservation_role()
        .is_some_and(|it| it.as_str() == role);
    stack.extend((!is_reserved).then(|| Reservation::dynamic(role, None)));
    let mut renamed = fixed.with_reservations(&stack).to_proto();
    id.clone_into(&mut renamed.disk.as_mut()?.persistence.as_mut()?.id);
    let renamed = Resource::from_proto(&renamed).ok();
    renamed.filter(|_| fixed.is_available_to(role))
}

/// Returns a volume's path in the sandbox. Mesos puts a persistent volume there, and it can then be
/// mounted elsewhere.
pub(super) fn sandbox_path(volume: &Volume) -> String {
    match volume.path.starts_with('/') {
        true => format!("volume-{}", volume.name.as_deref().unwrap_or_default()),
        false => volume.path.clone(),
    }
}

/// The volumes of a task, and the operations that have to precede its launch.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    pub resources: Vec<v1::Resource>,
    pub operations: Vec<Operation>,
}

/// Takes an instance's volumes from the `vacant` ones, and disk space for those that it does not
/// have yet from `free`. Returns `None` if either is lacking; both must then be discarded.
pub(crate) fn take(
    (spec, index, role): (&Spec, Index, &str),
    existing: &Resources,
    vacant: &mut Resources,
    free: &mut Resources,
) -> Option<Taken> {
    let mut taken = Taken::default();
    for (volume, name, size) in spec.persistent_volumes() {
        let find = |resources: &Resources| {
            let mut volumes = of_instance(resources, role, &spec.qualified_name(), index);
            volumes.find_map(|(found, entry)| (found == name).then(|| entry.clone()))
        };
        let (mut resource, is_new) = match (find(vacant), find(existing)) {
            (Some(entry), _) => {
                vacant.remove(&entry);
                (entry.to_proto(), false)
            }
            // A task that is still exiting holds the volume.
            (None, Some(_)) => return None,
            (None, None) => {
                let size = Scalar::from_f64(size.0);
                (
                    reserve(free, size, role, &mut taken.operations)?.to_proto(),
                    true,
                )
            }
        };
        let disk = resource.disk.get_or_insert_default();
        disk.persistence.get_or_insert_with(|| Persistence {
            id: id(&spec.qualified_name(), index, name),
            principal: None,
        });
        disk.volume = Some(v1::Volume {
            mode: volume::Mode::Rw as i32,
            container_path: sandbox_path(volume),
            ..v1::Volume::default()
        });
        if is_new {
            let volumes = vec![resource.clone()];
            taken.operations.push(Operation {
                r#type: Some(operation::Type::Create as i32),
                create: Some(operation::Create { volumes }),
                ..Operation::default()
            });
        }
        taken.resources.push(resource);
    }
    Some(taken)
}

/// Takes disk space for one volume. Space that is reserved for the role, such as that of a
/// destroyed volume, is used first.
fn reserve(
    free: &mut Resources,
    size: Scalar,
    role: &str,
    operations: &mut Vec<Operation>,
) -> Option<Resource> {
    let is_ours = |entry: &Resource| {
        entry
            .reservation_role()
            .is_some_and(|it| it.as_str() == role)
    };
    let reserved = |entry: &Resource, amount| {
        let mut stack = entry.reservations().to_vec();
        stack.extend((!is_ours(entry)).then(|| Reservation::dynamic(role, None)));
        entry
            .with_reservations(&stack)
            .with_amount(Amount::Scalar(amount))
    };
    let disks = free.iter().filter(|entry| entry.name().as_str() == "disk");
    let mut disks: Vec<Resource> = disks.cloned().collect();
    disks.sort_by_key(|entry| !is_ours(entry));
    // A volume can combine entries only if they are of one kind once they are reserved.
    let parts_of = |whole: &Resource| -> Vec<&Resource> {
        let disks = disks.iter();
        disks
            .filter(|entry| reserved(entry, size) == *whole)
            .collect()
    };
    let suffices = |whole: &Resource| {
        let parts = parts_of(whole).into_iter();
        parts.filter_map(Resource::scalar).sum::<Scalar>() >= size
    };
    let whole = disks.iter().map(|it| reserved(it, size)).find(suffices)?;
    let mut missing = size;
    for entry in parts_of(&whole) {
        let part = entry.scalar()?.min(missing);
        missing = missing.minus_clamped(part);
        free.remove(&entry.with_amount(Amount::Scalar(part)));
        if !is_ours(entry) && !part.is_zero() {
            operations.push(Operation {
                r#type: Some(operation::Type::Reserve as i32),
                reserve: Some(operation::Reserve {
                    resources: vec![reserved(entry, part).to_proto()],
                    source: Vec::new(),
                }),
                ..Operation::default()
            });
        }
    }
    Some(whole)
}
