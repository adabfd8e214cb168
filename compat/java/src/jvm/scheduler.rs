//! The native methods of `org.apache.mesos.MesosSchedulerDriver`, including those of later
//! versions. Java looks up only the ones that its jar declares.

use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{
    AgentId, Credential, ExecutorId, Filters, OfferId, TaskId, TaskInfo, TaskStatus, offer,
    offer::operation,
};
use jni::errors::{Error, Result};
use jni::objects::{JByteArray, JCollection, JObject, JString};
use jni::sys::jboolean;
use jni::{Env, NativeMethod, jni_sig, jni_str, native_method};

use super::callbacks::{Called, JavaScheduler};
use super::handles::Handles;
use super::messages::{read, read_all, read_framework, read_optional, status, texts};
use super::throw;
use crate::calls::of_type;
use crate::driver::{Config, Driver};

static DRIVERS: Handles<Driver> = Handles::new(jni_str!("__driver"));

macro_rules! native {
    ($implementation:path, $($signature:tt)*) => {
        const _: NativeMethod<'_> = native_method! {
            java_type = "org.apache.mesos.MesosSchedulerDriver",
            extern fn $($signature)*,
            fn = $implementation,
        };
    };
}

native!(initialize, initialize());
native!(finalize, finalize());
native!(start, start() -> org.apache.mesos.Protos::Status);
native!(stop, stop(failover: jboolean) -> org.apache.mesos.Protos::Status);
native!(abort, abort() -> org.apache.mesos.Protos::Status);
native!(join, join() -> org.apache.mesos.Protos::Status);
native!(request_resources,
    request_resources(requests: JCollection) -> org.apache.mesos.Protos::Status);
native!(launch_tasks, launch_tasks(
    offer: org.apache.mesos.Protos::OfferID,
    tasks: JCollection,
    filters: org.apache.mesos.Protos::Filters
) -> org.apache.mesos.Protos::Status);
native!(launch_tasks_on_all, launch_tasks(
    offers: JCollection,
    tasks: JCollection,
    filters: org.apache.mesos.Protos::Filters
) -> org.apache.mesos.Protos::Status);
native!(kill_task,
    kill_task(task: org.apache.mesos.Protos::TaskID) -> org.apache.mesos.Protos::Status);
native!(accept_offers, accept_offers(
    offers: JCollection,
    operations: JCollection,
    filters: org.apache.mesos.Protos::Filters
) -> org.apache.mesos.Protos::Status);
native!(decline_offer, decline_offer(
    offer: org.apache.mesos.Protos::OfferID,
    filters: org.apache.mesos.Protos::Filters
) -> org.apache.mesos.Protos::Status);
native!(revive_offers, revive_offers() -> org.apache.mesos.Protos::Status);
native!(revive_roles, revive_offers(roles: JCollection) -> org.apache.mesos.Protos::Status);
native!(suppress_offers, suppress_offers() -> org.apache.mesos.Protos::Status);
native!(suppress_roles, suppress_offers(roles: JCollection) -> org.apache.mesos.Protos::Status);
native!(acknowledge_status_update, acknowledge_status_update(
    update: org.apache.mesos.Protos::TaskStatus
) -> org.apache.mesos.Protos::Status);
native!(send_framework_message, send_framework_message(
    executor: org.apache.mesos.Protos::ExecutorID,
    agent: org.apache.mesos.Protos::SlaveID,
    data: byte[]
) -> org.apache.mesos.Protos::Status);
native!(reconcile_tasks,
    reconcile_tasks(statuses: JCollection) -> org.apache.mesos.Protos::Status);
native!(update_framework, update_framework(
    framework: org.apache.mesos.Protos::FrameworkInfo,
    suppressed: JCollection
) -> org.apache.mesos.Protos::Status);
native!(update_with_constraints, update_framework_with_constraints(
    framework: org.apache.mesos.Protos::FrameworkInfo,
    suppressed: JCollection,
    constraints: org.apache.mesos.scheduler.Protos::OfferConstraints
) -> org.apache.mesos.Protos::Status);

/// Implements the native method that the Java constructor calls last.
fn initialize<'local>(env: &mut Env<'local>, this: JObject<'local>) -> Result<()> {
    let field = |env: &mut Env<'local>, name, signature| {
        env.get_field(&this, name, signature).and_then(|f| f.l())
    };
    let framework = jni_sig!(org.apache.mesos.Protos::FrameworkInfo);
    let framework = field(env, jni_str!("framework"), framework)?;
    let framework = read_framework(env, &framework)?;
    let credential = jni_sig!(org.apache.mesos.Protos::Credential);
    let credential = field(env, jni_str!("credential"), credential)?;
    let credential: Option<Credential> = read_optional(env, &credential)?;
    let master = field(env, jni_str!("master"), jni_sig!(java.lang.String))?;
    let master = env.cast_local::<JString<'_>>(master)?.try_to_string(env)?;
    let acknowledges = jni_str!("implicitAcknowledgements");
    let acknowledges = env.get_field(&this, acknowledges, jni_sig!(boolean))?.z()?;
    let suppressed_roles = suppressed_roles(env, &this)?;
    let driver = Driver::new(Config {
        framework,
        suppressed_roles,
        master,
        implicit_acknowledgements: acknowledges,
        credential,
    });
    DRIVERS.insert(env, &this, driver)
}

/// Reads the constructor's suppressed roles, which jars before Mesos 1.9 do not have.
fn suppressed_roles(env: &mut Env<'_>, this: &JObject<'_>) -> Result<Vec<String>> {
    let name = jni_str!("suppressedRoles");
    match env.get_field(this, name, jni_sig!(java.util.Collection)) {
        Ok(roles) => {
            let roles = env.cast_local::<JCollection<'_>>(roles.l()?)?;
            texts(env, &roles)
        }
        Err(Error::FieldNotFound { .. }) => {
            env.exception_clear();
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

fn finalize<'local>(env: &mut Env<'local>, this: JObject<'local>) -> Result<()> {
    DRIVERS.remove(env, &this)
}

fn start<'local>(env: &mut Env<'local>, this: JObject<'local>) -> Result<JObject<'local>> {
    let class = jni_sig!(org.apache.mesos.Scheduler);
    let framework = JavaScheduler(Called::new(env, &this, jni_str!("scheduler"), &class)?);
    let now = DRIVERS.get(env, &this)?.start(framework);
    status(env, now)
}

fn stop<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    failover: jboolean,
) -> Result<JObject<'local>> {
    let now = DRIVERS.get(env, &this)?.stop(failover);
    status(env, now)
}

fn abort<'local>(env: &mut Env<'local>, this: JObject<'local>) -> Result<JObject<'local>> {
    let now = DRIVERS.get(env, &this)?.abort();
    status(env, now)
}

fn join<'local>(env: &mut Env<'local>, this: JObject<'local>) -> Result<JObject<'local>> {
    let now = DRIVERS.get(env, &this)?.join();
    status(env, now)
}

/// Sends a call if the driver runs.
fn send<'local>(
    env: &mut Env<'local>,
    this: &JObject<'local>,
    call: Call,
) -> Result<JObject<'local>> {
    let now = DRIVERS.get(env, this)?.call(call);
    status(env, now)
}

fn request_resources<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    requests: JCollection<'local>,
) -> Result<JObject<'local>> {
    let requests = read_all(env, &requests)?;
    let call = Call {
        request: Some(call::Request { requests }),
        ..of_type(call::Type::Request)
    };
    send(env, &this, call)
}

fn launch_tasks<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    offer: JObject<'local>,
    tasks: JCollection<'local>,
    filters: JObject<'local>,
) -> Result<JObject<'local>> {
    let offers = vec![read(env, &offer)?];
    let operations = vec![launch(read_all(env, &tasks)?)];
    accept(env, &this, offers, operations, &filters)
}

fn launch_tasks_on_all<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    offers: JCollection<'local>,
    tasks: JCollection<'local>,
    filters: JObject<'local>,
) -> Result<JObject<'local>> {
    let offers = read_all(env, &offers)?;
    let operations = vec![launch(read_all(env, &tasks)?)];
    accept(env, &this, offers, operations, &filters)
}

fn launch(task_infos: Vec<TaskInfo>) -> offer::Operation {
    offer::Operation {
        r#type: Some(operation::Type::Launch.into()),
        launch: Some(operation::Launch { task_infos }),
        ..offer::Operation::default()
    }
}

fn accept_offers<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    offers: JCollection<'local>,
    operations: JCollection<'local>,
    filters: JObject<'local>,
) -> Result<JObject<'local>> {
    let offers = read_all(env, &offers)?;
    let operations = read_all(env, &operations)?;
    accept(env, &this, offers, operations, &filters)
}

fn accept<'local>(
    env: &mut Env<'local>,
    this: &JObject<'local>,
    offer_ids: Vec<OfferId>,
    operations: Vec<offer::Operation>,
    filters: &JObject<'local>,
) -> Result<JObject<'local>> {
    let filters: Option<Filters> = read_optional(env, filters)?;
    let now = DRIVERS
        .get(env, this)?
        .accept(offer_ids, operations, filters);
    status(env, now)
}

fn decline_offer<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    offer: JObject<'local>,
    filters: JObject<'local>,
) -> Result<JObject<'local>> {
    let offer = read(env, &offer)?;
    let filters = read_optional(env, &filters)?;
    let now = DRIVERS.get(env, &this)?.decline(offer, filters);
    status(env, now)
}

fn kill_task<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    task: JObject<'local>,
) -> Result<JObject<'local>> {
    let task_id: TaskId = read(env, &task)?;
    let kill = call::Kill {
        task_id,
        agent_id: None,
        kill_policy: None,
    };
    let call = Call {
        kill: Some(kill),
        ..of_type(call::Type::Kill)
    };
    send(env, &this, call)
}

fn revive_offers<'local>(env: &mut Env<'local>, this: JObject<'local>) -> Result<JObject<'local>> {
    let now = DRIVERS.get(env, &this)?.revive(None);
    status(env, now)
}

fn revive_roles<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    roles: JCollection<'local>,
) -> Result<JObject<'local>> {
    let roles = texts(env, &roles)?;
    let now = DRIVERS.get(env, &this)?.revive(Some(roles));
    status(env, now)
}

fn suppress_offers<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
) -> Result<JObject<'local>> {
    let now = DRIVERS.get(env, &this)?.suppress(None);
    status(env, now)
}

fn suppress_roles<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    roles: JCollection<'local>,
) -> Result<JObject<'local>> {
    let roles = texts(env, &roles)?;
    let now = DRIVERS.get(env, &this)?.suppress(Some(roles));
    status(env, now)
}

fn update_framework<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    framework: JObject<'local>,
    suppressed: JCollection<'local>,
) -> Result<JObject<'local>> {
    update_with_constraints(env, this, framework, suppressed, JObject::null())
}

fn update_with_constraints<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    framework: JObject<'local>,
    suppressed: JCollection<'local>,
    constraints: JObject<'local>,
) -> Result<JObject<'local>> {
    let update = call::UpdateFramework {
        framework_info: read_framework(env, &framework)?,
        suppressed_roles: texts(env, &suppressed)?,
        offer_constraints: read_optional(env, &constraints)?,
    };
    let now = DRIVERS.get(env, &this)?.update(update);
    status(env, now)
}

fn acknowledge_status_update<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    update: JObject<'local>,
) -> Result<JObject<'local>> {
    let update: TaskStatus = read(env, &update)?;
    match DRIVERS.get(env, &this)?.acknowledge(&update) {
        Ok(now) => status(env, now),
        Err(message) => throw(env, "java/lang/IllegalStateException", message),
    }
}

fn send_framework_message<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    executor: JObject<'local>,
    agent: JObject<'local>,
    data: JByteArray<'local>,
) -> Result<JObject<'local>> {
    let executor_id: ExecutorId = read(env, &executor)?;
    let agent_id: AgentId = read(env, &agent)?;
    let message = call::Message {
        agent_id,
        executor_id,
        data: env.convert_byte_array(&data)?.into(),
    };
    let call = Call {
        message: Some(message),
        ..of_type(call::Type::Message)
    };
    send(env, &this, call)
}

fn reconcile_tasks<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    statuses: JCollection<'local>,
) -> Result<JObject<'local>> {
    let statuses: Vec<TaskStatus> = read_all(env, &statuses)?;
    let tasks = statuses.into_iter().map(|status| call::reconcile::Task {
        task_id: status.task_id,
        agent_id: status.agent_id,
    });
    let call = Call {
        reconcile: Some(call::Reconcile {
            tasks: tasks.collect(),
        }),
        ..of_type(call::Type::Reconcile)
    };
    send(env, &this, call)
}
