// Links to a running service: to its routes, and to the ports of its instances.

import { code } from "../../components/basics.js";
import { h } from "../../lib/dom.js";
import { liveJson } from "../../lib/live.js";
import { teamOf } from "../../lib/teams.js";

/**
 * The page belongs to a user's program, so it gets no access to this one.
 * @param {Child} text
 * @param {string} href
 */
const external = (text, href) =>
  h("a.external", { href, target: "_blank", rel: "noopener noreferrer" }, text);

/** @param {ServiceRoute} route */
const isForBrowsers = ({ tcp, protocol = "http" }) => !tcp && ["http", "https"].includes(protocol);

/**
 * The masters do not know the proxy's port, so the link has the default one.
 * @param {ServiceRoute} route
 */
export function routeLink(route) {
  const { host, path = "/" } = route;
  const text = `${host ?? "*"}${path}`;
  return host && isForBrowsers(route) ? external(text, `http://${text}`) : code(text);
}

/** Returns the instances as `caprock service show` lists them. @param {JobDetail} job */
export function instancesOf(job) {
  if (job.kind !== "service" || job.ended_at || job.tasks.running === 0) return [];
  const path = `services/${encodeURIComponent(`${job.name}@${teamOf(job)}`)}`;
  /** @type {import("../../lib/live.js").Live<{instances: ServiceInstance[]}>} */
  const { data } = liveJson(path, { all: "true" }, { isOptional: true, isResumable: true });
  return data?.instances ?? [];
}

/**
 * Finds the port of a route or a health check, which has its name or its position.
 * @param {{port?: string}} user
 * @param {ServicePort[]} ports
 */
const portOf = ({ port = "0" }, ports) =>
  ports.find(({ name }) => name === port) ?? ports[Number(port)];

/**
 * Returns nothing if the routes show that a browser cannot use the port.
 * @param {JobDetail} job
 * @param {ServiceInstance} instance
 * @param {ServicePort} port
 */
function urlOf({ spec }, { address, ports }, port) {
  const isMeant = (/** @type {{port?: string}} */ it) => portOf(it, ports) === port;
  const { routes = [], health } = spec.service ?? {};
  const own = routes.filter(isMeant);
  if (port.protocol === "udp" || (own.length > 0 && !own.some(isForBrowsers))) return undefined;
  const hasTls = own.some((it) => it.protocol === "https") || (health?.tls && isMeant(health));
  const host = address.includes(":") ? `[${address}]` : address;
  return `${hasTls ? "https" : "http"}://${host}:${port.number}/`;
}

/** @param {JobDetail} job @param {ServiceInstance} instance */
export function portLinks(job, instance) {
  return instance.ports.map((port, position) => {
    const [url, text] = [urlOf(job, instance, port), String(port.number)];
    const label = instance.ports.length > 1 && port.name && `${port.name} `;
    return [position > 0 && ", ", label, url ? external(text, url) : text];
  });
}

/**
 * The routes with a host name, and one ready instance.
 * @param {JobDetail} job
 * @param {ServiceInstance[]} instances
 */
export function addresses(job, instances) {
  const ready = instances.find(({ state }) => state === "healthy");
  if (!ready) return undefined;
  const { routes: all = [], health } = job.spec.service ?? {};
  const routes = all.filter((it) => it.host && isForBrowsers(it));
  // Other ports need not speak HTTP.
  const users = [...(health?.http ? [health] : []), ...all.filter(isForBrowsers)];
  const ports = [...users.flatMap((it) => portOf(it, ready.ports) ?? []), ...ready.ports];
  const url = ports.map((port) => urlOf(job, ready, port)).find(Boolean);
  const links = [...routes.slice(0, 3).map(routeLink), url && external(url.split("/")[2], url)];
  return links.some(Boolean) && h("span.links.addresses", null, links);
}
