//! The native methods of `org.apache.mesos.MesosExecutorDriver`, and the calls to its `Executor`.

use jni::errors::Result;
use jni::objects::{JByteArray, JObject, JValue};
use jni::{Env, NativeMethod, jni_sig, jni_str, native_method};

use super::callbacks::{Called, tell};
use super::classes::Classes;
use super::handles::Handles;
use super::messages::{read, status, write};
use crate::executor::{Callback, ExecutorDriver};
use crate::life::{Failed, Listener};

static DRIVERS: Handles<ExecutorDriver> = Handles::new(jni_str!("__driver"));

macro_rules! native {
    ($implementation:path, $($signature:tt)*) => {
        const _: NativeMethod<'_> = native_method! {
            java_type = "org.apache.mesos.MesosExecutorDriver",
            extern fn $($signature)*,
            fn = $implementation,
        };
    };
}

native!(initialize, initialize());
native!(finalize, finalize());
native!(start, start() -> org.apache.mesos.Protos::Status);
native!(stop, stop() -> org.apache.mesos.Protos::Status);
native!(abort, abort() -> org.apache.mesos.Protos::Status);
native!(join, join() -> org.apache.mesos.Protos::Status);
native!(send_status_update, send_status_update(
    update: org.apache.mesos.Protos::TaskStatus
) -> org.apache.mesos.Protos::Status);
native!(send_framework_message,
    send_framework_message(data: byte[]) -> org.apache.mesos.Protos::Status);

fn initialize<'local>(env: &mut Env<'local>, this: JObject<'local>) -> Result<()> {
    DRIVERS.insert(env, &this, ExecutorDriver::new())
}

fn finalize<'local>(env: &mut Env<'local>, this: JObject<'local>) -> Result<()> {
    DRIVERS.remove(env, &this)
}

fn start<'local>(env: &mut Env<'local>, this: JObject<'local>) -> Result<JObject<'local>> {
    let class = jni_sig!(org.apache.mesos.Executor);
    let executor = JavaExecutor(Called::new(env, &this, jni_str!("executor"), &class)?);
    let now = DRIVERS.get(env, &this)?.start(executor);
    status(env, now)
}

fn stop<'local>(env: &mut Env<'local>, this: JObject<'local>) -> Result<JObject<'local>> {
    let now = DRIVERS.get(env, &this)?.stop();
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

fn send_status_update<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    update: JObject<'local>,
) -> Result<JObject<'local>> {
    let update = read(env, &update)?;
    let now = DRIVERS.get(env, &this)?.update(update);
    status(env, now)
}

fn send_framework_message<'local>(
    env: &mut Env<'local>,
    this: JObject<'local>,
    data: JByteArray<'local>,
) -> Result<JObject<'local>> {
    let data = env.convert_byte_array(&data)?;
    let now = DRIVERS.get(env, &this)?.message(data);
    status(env, now)
}

/// A framework's `Executor`.
#[derive(Debug)]
struct JavaExecutor(Called);

impl Listener<Callback> for JavaExecutor {
    fn tell(&self, callback: Callback) -> std::result::Result<(), Failed> {
        tell(|env| self.call(env, callback))
    }
}

/// Builds the JNI signature of a callback that takes the driver, followed by these arguments.
macro_rules! reported {
    ($($argument:tt)*) => {
        jni_sig!((driver: org.apache.mesos.ExecutorDriver, $($argument)*) -> void)
    };
}

impl JavaExecutor {
    fn call(&self, env: &mut Env<'_>, callback: Callback) -> Result<()> {
        let classes = Classes::get()?;
        match callback {
            Callback::Registered(known) => {
                let executor = write(env, &classes.executor_info, &known.executor_info)?;
                let framework = write(env, &classes.framework_info, &known.framework_info)?;
                let agent = write(env, &classes.agent_info, &known.agent_info)?;
                let signature = reported!(
                    executor: org.apache.mesos.Protos::ExecutorInfo,
                    framework: org.apache.mesos.Protos::FrameworkInfo,
                    agent: org.apache.mesos.Protos::SlaveInfo
                );
                let arguments = [(&executor).into(), (&framework).into(), (&agent).into()];
                self.0
                    .invoke(env, jni_str!("registered"), &signature, &arguments)
            }
            Callback::Reregistered(agent) => {
                let agent = write(env, &classes.agent_info, &*agent)?;
                let signature = reported!(agent: org.apache.mesos.Protos::SlaveInfo);
                self.0.invoke(
                    env,
                    jni_str!("reregistered"),
                    &signature,
                    &[(&agent).into()],
                )
            }
            Callback::Disconnected => {
                self.0
                    .invoke(env, jni_str!("disconnected"), &reported!(), &[])
            }
            Callback::LaunchTask(task) => {
                let task = write(env, &classes.task_info, &*task)?;
                let signature = reported!(task: org.apache.mesos.Protos::TaskInfo);
                self.0
                    .invoke(env, jni_str!("launchTask"), &signature, &[(&task).into()])
            }
            Callback::KillTask(id) => {
                let id = write(env, &classes.task_id, &id)?;
                let signature = reported!(task: org.apache.mesos.Protos::TaskID);
                self.0
                    .invoke(env, jni_str!("killTask"), &signature, &[(&id).into()])
            }
            Callback::FrameworkMessage(data) => {
                let data = env.byte_array_from_slice(&data)?;
                let arguments = [JValue::Object(&data)];
                let signature = reported!(data: byte[]);
                self.0
                    .invoke(env, jni_str!("frameworkMessage"), &signature, &arguments)
            }
            Callback::Shutdown => self.0.invoke(env, jni_str!("shutdown"), &reported!(), &[]),
            Callback::Error(message) => {
                let message = env.new_string(message)?;
                let signature = reported!(message: java.lang.String);
                self.0.invoke(
                    env,
                    jni_str!("error"),
                    &signature,
                    &[JValue::Object(&message)],
                )
            }
        }
    }
}
