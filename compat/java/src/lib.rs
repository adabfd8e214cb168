//! `libcaprock_mesos.so`, which Java and Scala frameworks load instead of libmesos.
//!
//! The classes come with the framework (`org.apache.mesos.*`, in the Mesos jar), and this library
//! provides their native methods. They use the v1 API through the Rust SDK:
//!
//! ```text
//!   framework (Java) ── MesosSchedulerDriver ── native methods ── jvm/scheduler.rs
//!        ▲                                                            │ Driver
//!        │ callbacks, one at a time                                   ▼
//!   jvm/callbacks.rs ◄── thread "callbacks" ◄── driver.rs ◄── subscription.rs ──► masters
//! ```
//!
//! Reading order: [`address`], [`life`], [`threads`], [`driver`], [`callback`], [`subscription`],
//! [`connect`], [`calls`]; [`executor`] (the executor driver) with [`shutdown`], [`v1`]
//! (`V1Mesos`), [`state`] (`ZooKeeperState`); and at the border to Java [`jvm`], the only place in
//! the project with `unsafe` code.

mod address;
mod callback;
mod calls;
mod connect;
mod driver;
mod executor;
mod jvm;
mod life;
mod shutdown;
mod state;
mod subscription;
mod threads;
mod v1;
