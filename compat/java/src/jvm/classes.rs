//! The classes of Mesos' messages, looked up once.

use std::sync::OnceLock;

use jni::Env;
use jni::errors::{Error, Result};
use jni::objects::JClass;
use jni::refs::Global;
use jni::signature::RuntimeMethodSignature;
use jni::strings::JNIString;

static CLASSES: OnceLock<Classes> = OnceLock::new();

/// A class, and the signature of its static factory method.
#[derive(Debug)]
pub struct Class {
    pub class: Global<JClass<'static>>,
    pub maker: RuntimeMethodSignature,
}

/// The classes that callbacks and results need.
#[derive(Debug)]
pub struct Classes {
    pub framework_id: Class,
    pub master_info: Class,
    pub offer: Class,
    pub offer_id: Class,
    pub task_status: Class,
    pub executor_id: Class,
    pub agent_id: Class,
    pub executor_info: Class,
    pub framework_info: Class,
    pub agent_info: Class,
    pub task_info: Class,
    pub task_id: Class,
    /// The class of the driver's status.
    pub status: Class,
}

impl Classes {
    /// Looks up all classes. It must run on a thread that can see the framework's classes.
    pub fn look_up(env: &mut Env<'_>) -> Result<()> {
        let classes = Classes {
            framework_id: message(env, "FrameworkID")?,
            master_info: message(env, "MasterInfo")?,
            offer: message(env, "Offer")?,
            offer_id: message(env, "OfferID")?,
            task_status: message(env, "TaskStatus")?,
            executor_id: message(env, "ExecutorID")?,
            agent_id: message(env, "SlaveID")?,
            executor_info: message(env, "ExecutorInfo")?,
            framework_info: message(env, "FrameworkInfo")?,
            agent_info: message(env, "SlaveInfo")?,
            task_info: message(env, "TaskInfo")?,
            task_id: message(env, "TaskID")?,
            status: class(env, "Status", "I")?,
        };
        // A second lookup would find the same classes.
        drop(CLASSES.set(classes));
        Ok(())
    }

    pub fn get() -> Result<&'static Classes> {
        CLASSES
            .get()
            .ok_or(Error::NullPtr("the library was not loaded by Java"))
    }
}

fn message(env: &mut Env<'_>, name: &str) -> Result<Class> {
    class(env, name, "[B")
}

fn class(env: &mut Env<'_>, name: &str, argument: &str) -> Result<Class> {
    Class::find(env, &format!("org/apache/mesos/Protos${name}"), argument)
}

impl Class {
    /// Looks up a class whose factory method takes one argument with this signature.
    pub fn find(env: &mut Env<'_>, name: &str, argument: &str) -> Result<Self> {
        let class = env.find_class(JNIString::from(name))?;
        Ok(Class {
            class: env.new_global_ref(&class)?,
            maker: format!("({argument})L{name};").parse()?,
        })
    }
}
