//! Calls the framework's `Scheduler`. The thread is attached to the JVM only during a call, so that
//! it does not keep the JVM from exiting.

use std::mem::take;

use caprock_proto::mesos::v1::Offer;
use jni::errors::Result;
use jni::objects::{JList, JObject, JValue};
use jni::refs::Global;
use jni::signature::{FieldSignature, MethodSignature};
use jni::strings::JNIStr;
use jni::vm::{AttachConfig, JavaVM};
use jni::{Env, jni_sig, jni_str};

use super::classes::Classes;
use super::messages::write;
use crate::callback::Callback;
use crate::life::{Failed, Listener};

/// The framework's object, and the driver object that is passed to its callbacks.
#[derive(Debug)]
pub struct Called {
    object: Global<JObject<'static>>,
    driver: Global<JObject<'static>>,
}

/// A framework's `Scheduler`.
#[derive(Debug)]
pub struct JavaScheduler(pub Called);

/// Runs a closure on this thread while it is attached to the JVM under the given name.
fn attached<T>(run: impl FnOnce(&mut Env<'_>) -> Result<T>) -> Result<T> {
    let config = || AttachConfig::new().scoped(true).thread_name(THREAD);
    JavaVM::singleton()?.attach_current_thread_with_config(config, Some(LOCALS), run)
}

const THREAD: &JNIStr = jni_str!("caprock-callbacks");
/// The number of local references reserved for a callback.
const LOCALS: usize = 32;

impl Drop for Called {
    fn drop(&mut self) {
        let (object, driver) = (take(&mut self.object), take(&mut self.driver));
        let forgotten = attached(|_| {
            drop((object, driver));
            Ok(())
        });
        // This fails only while the JVM is exiting.
        drop(forgotten);
    }
}

impl Listener<Callback> for JavaScheduler {
    fn tell(&self, callback: Callback) -> std::result::Result<(), Failed> {
        tell(|env| self.call(env, callback))
    }
}

/// Runs a callback.
pub fn tell(call: impl FnOnce(&mut Env<'_>) -> Result<()>) -> std::result::Result<(), Failed> {
    let reported = attached(|env| {
        let reported = call(env);
        if env.exception_check() {
            // Print the exception and its stack trace to stderr.
            env.exception_describe();
            env.exception_clear();
        }
        reported
    });
    reported.map_err(|error| {
        tracing::error!(%error, "a callback failed");
        Failed
    })
}

/// Builds the JNI signature of a callback that takes the driver, followed by these arguments.
macro_rules! reported {
    ($($argument:tt)*) => {
        jni_sig!((driver: org.apache.mesos.SchedulerDriver, $($argument)*) -> void)
    };
}

impl JavaScheduler {
    fn call(&self, env: &mut Env<'_>, callback: Callback) -> Result<()> {
        let classes = Classes::get()?;
        match callback {
            Callback::Registered {
                framework_id,
                master,
            } => {
                let id = write(env, &classes.framework_id, &framework_id)?;
                let master = write(env, &classes.master_info, &master)?;
                let signature = reported!(
                    id: org.apache.mesos.Protos::FrameworkID,
                    master: org.apache.mesos.Protos::MasterInfo
                );
                let arguments = [(&id).into(), (&master).into()];
                self.0
                    .invoke(env, jni_str!("registered"), &signature, &arguments)
            }
            Callback::Reregistered { master } => {
                let master = write(env, &classes.master_info, &master)?;
                let signature = reported!(master: org.apache.mesos.Protos::MasterInfo);
                let arguments = [(&master).into()];
                self.0
                    .invoke(env, jni_str!("reregistered"), &signature, &arguments)
            }
            Callback::Disconnected => {
                self.0
                    .invoke(env, jni_str!("disconnected"), &reported!(), &[])
            }
            Callback::ResourceOffers(offers) => {
                let list = offer_list(env, classes, offers)?;
                let signature = reported!(offers: java.util.List);
                let arguments = [JValue::Object(&list)];
                self.0
                    .invoke(env, jni_str!("resourceOffers"), &signature, &arguments)
            }
            Callback::OfferRescinded(id) => {
                let id = write(env, &classes.offer_id, &id)?;
                let signature = reported!(id: org.apache.mesos.Protos::OfferID);
                self.0
                    .invoke(env, jni_str!("offerRescinded"), &signature, &[(&id).into()])
            }
            Callback::StatusUpdate(status) => {
                let status = write(env, &classes.task_status, &*status)?;
                let signature = reported!(status: org.apache.mesos.Protos::TaskStatus);
                self.0.invoke(
                    env,
                    jni_str!("statusUpdate"),
                    &signature,
                    &[(&status).into()],
                )
            }
            Callback::FrameworkMessage {
                executor_id,
                agent_id,
                data,
            } => {
                let executor = write(env, &classes.executor_id, &executor_id)?;
                let agent = write(env, &classes.agent_id, &agent_id)?;
                let data = env.byte_array_from_slice(&data)?;
                let signature = reported!(
                    executor: org.apache.mesos.Protos::ExecutorID,
                    agent: org.apache.mesos.Protos::SlaveID,
                    data: byte[]
                );
                let arguments = [(&executor).into(), (&agent).into(), JValue::Object(&data)];
                self.0
                    .invoke(env, jni_str!("frameworkMessage"), &signature, &arguments)
            }
            Callback::AgentLost(id) => {
                let id = write(env, &classes.agent_id, &id)?;
                let signature = reported!(agent: org.apache.mesos.Protos::SlaveID);
                self.0
                    .invoke(env, jni_str!("slaveLost"), &signature, &[(&id).into()])
            }
            Callback::ExecutorLost {
                executor_id,
                agent_id,
                status,
            } => {
                let executor = write(env, &classes.executor_id, &executor_id)?;
                let agent = write(env, &classes.agent_id, &agent_id)?;
                let signature = reported!(
                    executor: org.apache.mesos.Protos::ExecutorID,
                    agent: org.apache.mesos.Protos::SlaveID,
                    status: int
                );
                let arguments = [(&executor).into(), (&agent).into(), JValue::Int(status)];
                self.0
                    .invoke(env, jni_str!("executorLost"), &signature, &arguments)
            }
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

fn offer_list<'local>(
    env: &mut Env<'local>,
    classes: &Classes,
    offers: Vec<Offer>,
) -> Result<JList<'local>> {
    let list = env.new_object(jni_str!("java/util/ArrayList"), jni_sig!("()V"), &[])?;
    let list = env.cast_local::<JList<'_>>(list)?;
    for offer in offers {
        env.with_local_frame(8, |env| {
            let offer = write(env, &classes.offer, &offer)?;
            list.add(env, &offer).map(|_| ())
        })?;
    }
    Ok(list)
}

impl Called {
    /// Creates the references that a running driver keeps. `field` holds the framework's object.
    pub fn new(
        env: &mut Env<'_>,
        driver: &JObject<'_>,
        field: &JNIStr,
        class: &FieldSignature<'_>,
    ) -> Result<Self> {
        let object = env.get_field(driver, field, class)?.l()?;
        Ok(Called {
            object: env.new_global_ref(&object)?,
            driver: env.new_global_ref(driver)?,
        })
    }

    /// Calls a method whose first argument is the driver.
    pub fn invoke(
        &self,
        env: &mut Env<'_>,
        name: &JNIStr,
        signature: &MethodSignature<'_, '_>,
        arguments: &[JValue<'_>],
    ) -> Result<()> {
        let mut all = vec![JValue::Object(&self.driver)];
        all.extend(arguments);
        env.call_method(&self.object, name, signature, &all)
            .map(|_| ())
    }
}
