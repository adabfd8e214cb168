//! The JNI boundary. All of the project's `unsafe` code is in this module: the symbols that the JVM
//! looks up by name, and the pointer that it passes to them.

#![allow(unsafe_code, reason = "native methods are exported, and take pointers")]

mod callbacks;
mod classes;
mod executor;
mod handles;
mod messages;
mod scheduler;
mod state;
mod v1;

use std::ffi::c_void;
use std::io::IsTerminal;

use jni::objects::{JClass, JObject, JValue};
use jni::strings::JNIString;
use jni::vm::JavaVM;
use jni::{Env, NativeMethod, jni_sig, jni_str, native_method, sys};
use tracing_subscriber::EnvFilter;

use self::classes::Classes;

/// The version reported to the Mesos jars, which is the API level and not Caprock's version.
const API_VERSION: [i64; 3] = [1, 11, 0];

/// Initializes the library when the JVM loads it, on a thread that can see the framework's classes.
/// Our own threads cannot, so all classes are looked up here.
///
/// # Safety
/// `vm` must be the calling JVM.
#[unsafe(no_mangle)]
pub unsafe extern "system" fn JNI_OnLoad(vm: *mut sys::JavaVM, _: *mut c_void) -> sys::jint {
    // SAFETY: the virtual machine passes itself.
    let vm = unsafe { JavaVM::from_raw(vm) };
    start_log();
    match vm.attach_current_thread(on_load) {
        Ok(()) => sys::JNI_VERSION_1_6,
        Err(error) => {
            eprintln!("libcaprock_mesos: the classes of Mesos cannot be used: {error}");
            sys::JNI_ERR
        }
    }
}

fn on_load(env: &mut Env<'_>) -> jni::errors::Result<()> {
    Classes::look_up(env)?;
    let library = env.find_class(jni_str!("org/apache/mesos/MesosNativeLibrary"))?;
    let loaded = JValue::Bool(true);
    env.set_static_field(&library, jni_str!("loaded"), jni_sig!("Z"), loaded)
}

/// Logs to stderr, as libmesos does. `CAPROCK_LOG` takes the same filters as for the `caprock`
/// binary.
fn start_log() {
    let filter = std::env::var("CAPROCK_LOG").ok();
    let filter = filter.and_then(|filter| EnvFilter::try_new(filter).ok());
    let started = tracing_subscriber::fmt()
        .with_env_filter(filter.unwrap_or_else(|| EnvFilter::new("info")))
        .fmt_fields(caprock_process::log_fields::OneLine)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .with_target(false)
        .try_init();
    // This fails if the process already has a logger, which is then used.
    drop(started);
}

const _: NativeMethod<'_> = native_method! {
    java_type = "org.apache.mesos.MesosNativeLibrary",
    name = "_version",
    sig = () -> org.apache.mesos.MesosNativeLibrary::Version,
    static = true,
    export = true,
    fn = version,
};

fn version<'local>(
    env: &mut Env<'local>,
    _library: JClass<'local>,
) -> jni::errors::Result<JObject<'local>> {
    let class = env.find_class(jni_str!("org/apache/mesos/MesosNativeLibrary$Version"))?;
    let numbers = API_VERSION.map(JValue::Long);
    env.new_object(&class, jni_sig!("(JJJ)V"), &numbers)
}

/// Throws a Java exception of this class.
fn throw<T>(env: &mut Env<'_>, class: &str, message: &str) -> jni::errors::Result<T> {
    env.throw_new(JNIString::from(class), JNIString::from(message))?;
    Err(jni::errors::Error::JavaException)
}
