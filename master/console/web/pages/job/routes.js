// The addresses at which a proxy sends traffic to a service.

import { card, code, muted } from "../../components/basics.js";
import { table } from "../../components/table.js";
import { routeLink } from "./endpoints.js";

/** @param {ServiceRoute} route */
function match(route) {
  if (route.tcp) return ["TCP port ", code(route.tcp)];
  return [routeLink(route), route.strip_path && muted(" (the prefix is removed)")];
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
