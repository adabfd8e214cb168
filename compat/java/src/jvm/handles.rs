//! Maps the numbers that Java objects hold to Rust values, so that Java never supplies a pointer.

use std::collections::BTreeMap;
use std::sync::Arc;

use jni::errors::Result;
use jni::objects::{JObject, JValue};
use jni::strings::JNIStr;
use jni::{Env, jni_sig};
use parking_lot::Mutex;

use super::throw;

/// The values of all objects of one class.
#[derive(Debug)]
pub struct Handles<T> {
    /// The Java field that holds the number.
    field: &'static JNIStr,
    values: Mutex<(i64, BTreeMap<i64, Arc<T>>)>,
}

impl<T> Handles<T> {
    pub const fn new(field: &'static JNIStr) -> Self {
        let values = Mutex::new((0, BTreeMap::new()));
        Handles { field, values }
    }

    /// Returns the number of a new value, which the caller stores in its object.
    pub fn add(&self, value: Arc<T>) -> i64 {
        let (last, values) = &mut *self.values.lock();
        *last += 1;
        values.insert(*last, value);
        *last
    }

    /// Attaches a value to an object.
    pub fn insert(&self, env: &mut Env<'_>, of: &JObject<'_>, value: T) -> Result<()> {
        let number = self.add(Arc::new(value));
        env.set_field(of, self.field, jni_sig!(long), JValue::Long(number))
    }

    /// Returns the value of an object.
    pub fn get(&self, env: &mut Env<'_>, of: &JObject<'_>) -> Result<Arc<T>> {
        if of.is_null() {
            return throw(env, "java/lang/NullPointerException", "an argument is null");
        }
        let number = env.get_field(of, self.field, jni_sig!(long))?.j()?;
        let value = self.values.lock().1.get(&number).cloned();
        match value {
            Some(value) => Ok(value),
            None => throw(
                env,
                "java/lang/IllegalStateException",
                "the object was never initialized, or has been finalized",
            ),
        }
    }

    /// Drops the value of an object that Java has finalized.
    pub fn remove(&self, env: &mut Env<'_>, of: &JObject<'_>) -> Result<()> {
        let number = env.get_field(of, self.field, jni_sig!(long))?.j()?;
        let value = self.values.lock().1.remove(&number);
        // The value's destructor must run without the lock.
        drop(value);
        Ok(())
    }
}
