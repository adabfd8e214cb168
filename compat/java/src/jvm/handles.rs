//! Drivers by the number that their Java objects hold: no pointer ever comes back from Java.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jni::errors::Result;
use jni::objects::{JObject, JValue};
use jni::strings::JNIStr;
use jni::{Env, jni_sig, jni_str};

use super::throw;

/// The field with the number.
const FIELD: &JNIStr = jni_str!("__driver");

/// All drivers of one class.
#[derive(Debug)]
pub struct Handles<T>(Mutex<(i64, BTreeMap<i64, Arc<T>>)>);

impl<T> Handles<T> {
    pub const fn new() -> Self {
        Handles(Mutex::new((0, BTreeMap::new())))
    }

    fn lock(&self) -> MutexGuard<'_, (i64, BTreeMap<i64, Arc<T>>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives an object its driver.
    pub fn insert(&self, env: &mut Env<'_>, of: &JObject<'_>, driver: T) -> Result<()> {
        let number = {
            let (last, drivers) = &mut *self.lock();
            *last += 1;
            drivers.insert(*last, Arc::new(driver));
            *last
        };
        env.set_field(of, FIELD, jni_sig!(long), JValue::Long(number))
    }

    /// The driver of an object.
    pub fn get(&self, env: &mut Env<'_>, of: &JObject<'_>) -> Result<Arc<T>> {
        let number = env.get_field(of, FIELD, jni_sig!(long))?.j()?;
        let driver = self.lock().1.get(&number).cloned();
        match driver {
            Some(driver) => Ok(driver),
            None => throw(
                env,
                "java/lang/IllegalStateException",
                "the driver was never initialized, or is finalized",
            ),
        }
    }

    /// Java has no more use for it.
    pub fn remove(&self, env: &mut Env<'_>, of: &JObject<'_>) -> Result<()> {
        let number = env.get_field(of, FIELD, jni_sig!(long))?.j()?;
        let driver = self.lock().1.remove(&number);
        // Only now, as the lock is free again.
        drop(driver);
        Ok(())
    }
}
