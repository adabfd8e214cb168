// The addresses at which a proxy sends traffic to a service.

import { card, code, muted } from "../../components/basics.js";
import { table } from "../../components/table.js";

/** @param {ServiceRoute} route */
function match({ tcp, host, path, strip_path }) {
  if (tcp) return ["TCP port ", code(tcp)];
  return [code(`${host ?? "*"}${path ?? "/"}`), strip_path && muted(" (the prefix is removed)")];
}

/** @param {ServiceRoute} route */
const protocolOf = ({ tcp, protocol, insecure_skip_verify }) => [
  tcp ? "tcp" : (protocol ?? "http"),
  insecure_skip_verify && muted(" (not verified)"),
];

/** @param {JobDetail} job */
export function routesCard({ spec }) {
  const routes = spec.service?.routes ?? [];
  /** @type {import("../../components/table.js").Column<ServiceRoute>[]} */
  const columns = [
    { title: "Address", kind: "wrap", cell: match },
    { title: "Port", cell: ({ port }) => port ?? muted("first") },
    { title: "Protocol", cell: protocolOf },
  ];
  return routes.length > 0 && card("Routes", table(columns, routes));
}
