//! Keeps other users of this machine, and other web pages, from using the relay.
//!
//! The link contains a code that the browser exchanges for the token. A code works once, because
//! the link remains in the browser's history and in the arguments of its process.

use std::net::SocketAddr;

use caprock_auth::credentials;
use http::HeaderMap;
use parking_lot::Mutex;

pub struct Session {
    address: SocketAddr,
    token: Mutex<String>,
    code: Mutex<String>,
}

fn secret() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

impl Session {
    pub fn new(address: SocketAddr) -> Self {
        Self {
            address,
            token: Mutex::new(secret()),
            code: Mutex::new(secret()),
        }
    }

    /// Returns the link with the current code.
    pub fn link(&self) -> String {
        let code = self.code.lock();
        format!("http://{}/#/?code={code}", self.address)
    }

    /// Exchanges the current code for the token, and replaces the code.
    pub fn redeem(&self, given: &str) -> Option<String> {
        let mut code = self.code.lock();
        credentials::same(code.as_bytes(), given.as_bytes()).then(|| {
            *code = secret();
            self.token.lock().clone()
        })
    }

    /// Logs out every browser. The newest link still works.
    pub fn end(&self) {
        *self.token.lock() = secret();
    }

    /// Returns whether a request carries the token.
    pub fn admits(&self, headers: &HeaderMap) -> bool {
        let given = credentials::token(headers, "bearer");
        let token = self.token.lock();
        given.is_some_and(|given| credentials::same(token.as_bytes(), given.as_bytes()))
    }
}
