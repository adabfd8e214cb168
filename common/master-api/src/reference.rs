//! The sections of `docs/reference/api.md` that describe masters and gateways.

use caprock_auth::policy::{Route, reference};

use crate::table::{AGENT_MESSAGES, CALLS, GATEWAY_ROUTES, GRPC, MESSAGES, ROUTES};

/// Renders the access table as Markdown, with these rows of Caprock's own routes.
pub fn api_reference(own: impl Iterator<Item = Route<()>>) -> String {
    let routes = Vec::from_iter(own.chain(ROUTES.iter().map(|route| route.to(()))));
    let of_gateway = ROUTES.iter();
    let of_gateway = of_gateway.filter(|route| GATEWAY_ROUTES.contains(&route.endpoint));
    [
        ("Master routes", reference::routes(&routes)),
        ("Master calls", reference::calls("Call", CALLS)),
        ("Master gRPC methods", reference::grpc(GRPC)),
        ("Master messages", reference::calls("Message", MESSAGES)),
        (
            "Messages of Mesos agents",
            reference::calls("Message", AGENT_MESSAGES),
        ),
        ("Gateway routes", reference::routes(of_gateway)),
    ]
    .map(|(title, table)| format!("## {title}\n\n{table}"))
    .join("\n")
}
