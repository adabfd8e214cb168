//! `libcaprock_mesos.so`: what Java and Scala frameworks load in the place of libmesos.
//!
//! Its classes come with the framework (`org.apache.mesos.*`, the jar of Mesos); their native
//! methods are here. They speak the v1 API, through the Rust SDK:
//!
//! ```text
//!   framework (Java) ── MesosSchedulerDriver ── native methods ── jvm/scheduler.rs
//!        ▲                                                            │ Driver
//!        │ callbacks, one at a time                                   ▼
//!   jvm/callbacks.rs ◄── thread "callbacks" ◄── driver.rs ◄── session.rs ──► masters
//! ```
//!
//! Reading order: [`address`], [`life`], [`driver`], [`callback`], [`session`], [`calls`];
//! [`executor`] (the executor driver), [`v1`] (`V1Mesos`), [`state`] (`ZooKeeperState`);
//! and at the border to Java [`jvm`], the only place in
//! the project with `unsafe` code.

mod address;
mod callback;
mod calls;
mod driver;
mod executor;
mod jvm;
mod life;
mod session;
mod state;
mod v1;
