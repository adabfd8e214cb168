//! Converts messages between Java and Rust through their protobuf encoding. Messages of Mesos' old
//! API have the same fields as those of v1.

use caprock_proto::mesos::v1::FrameworkInfo;
use jni::errors::Result;
use jni::objects::{JByteArray, JCollection, JObject, JString, JValue};
use jni::{Env, jni_sig, jni_str};
use prost::Message;

use super::classes::{Class, Classes};
use super::throw;
use crate::life::Status;

/// Converts a Java message.
pub fn read<M: Message + Default>(env: &mut Env<'_>, object: &JObject<'_>) -> Result<M> {
    if object.is_null() {
        return throw(env, "java/lang/NullPointerException", "a message is null");
    }
    let bytes = env.call_method(object, jni_str!("toByteArray"), jni_sig!("()[B"), &[])?;
    let bytes = env.cast_local::<JByteArray<'_>>(bytes.l()?)?;
    let bytes = env.convert_byte_array(&bytes)?;
    match M::decode(&*bytes) {
        Ok(message) => Ok(message),
        Err(error) => throw(
            env,
            "java/lang/IllegalArgumentException",
            &error.to_string(),
        ),
    }
}

/// Converts a Java message that may be null.
pub fn read_optional<M: Message + Default>(
    env: &mut Env<'_>,
    object: &JObject<'_>,
) -> Result<Option<M>> {
    if object.is_null() {
        return Ok(None);
    }
    read(env, object).map(Some)
}

/// Converts all messages of a collection.
pub fn read_all<M: Message + Default>(
    env: &mut Env<'_>,
    collection: &JCollection<'_>,
) -> Result<Vec<M>> {
    if collection.is_null() {
        return throw(
            env,
            "java/lang/NullPointerException",
            "a collection is null",
        );
    }
    let array = collection.to_array(env)?;
    let count = array.len(env)?;
    let mut messages = Vec::with_capacity(count);
    for index in 0..count {
        // Use a local frame, or references to thousands of tasks would accumulate.
        messages.push(env.with_local_frame(8, |env| {
            let object = array.get_element(env, index)?;
            read(env, &object)
        })?);
    }
    Ok(messages)
}

/// Reads a collection of strings. Null counts as empty.
pub fn texts(env: &mut Env<'_>, collection: &JCollection<'_>) -> Result<Vec<String>> {
    if collection.is_null() {
        return Ok(Vec::new());
    }
    let array = collection.to_array(env)?;
    let mut texts = Vec::new();
    for index in 0..array.len(env)? {
        let text = array.get_element(env, index)?;
        texts.push(env.cast_local::<JString<'_>>(text)?.try_to_string(env)?);
    }
    Ok(texts)
}

/// Reads a `FrameworkInfo`, and fills in a missing user and host name as libmesos does.
pub fn read_framework(env: &mut Env<'_>, object: &JObject<'_>) -> Result<FrameworkInfo> {
    let mut framework: FrameworkInfo = read(env, object)?;
    if framework.user.is_empty() {
        framework.user = property(env, "user.name")?;
    }
    if framework.hostname().is_empty() {
        let machine = rustix::system::uname();
        framework.hostname = Some(machine.nodename().to_string_lossy().into_owned());
    }
    Ok(framework)
}

fn property(env: &mut Env<'_>, name: &str) -> Result<String> {
    let name = env.new_string(name)?;
    let signature = jni_sig!((name: java.lang.String) -> java.lang.String);
    let arguments = [JValue::Object(&name)];
    let system = jni_str!("java/lang/System");
    let value = env
        .call_static_method(system, jni_str!("getProperty"), signature, &arguments)?
        .l()?;
    env.cast_local::<JString<'_>>(value)?.try_to_string(env)
}

/// Converts a message to a Java object of this class.
pub fn write<'local>(
    env: &mut Env<'local>,
    class: &Class,
    message: &impl Message,
) -> Result<JObject<'local>> {
    let bytes = env.byte_array_from_slice(&message.encode_to_vec())?;
    let arguments = [JValue::Object(&bytes)];
    let name = jni_str!("parseFrom");
    env.call_static_method(
        &class.class,
        name,
        class.maker.method_signature(),
        &arguments,
    )?
    .l()
}

/// Builds the status that driver methods return.
pub fn status<'local>(env: &mut Env<'local>, status: Status) -> Result<JObject<'local>> {
    let class = &Classes::get()?.status;
    let number = [JValue::Int(status as i32)];
    let name = jni_str!("valueOf");
    env.call_static_method(&class.class, name, class.maker.method_signature(), &number)?
        .l()
}
