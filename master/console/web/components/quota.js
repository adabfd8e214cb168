// What a role consumes, against its quota.

import { amount, resourceName } from "../lib/format.js";
import { muted } from "./basics.js";
import { meter } from "./charts.js";
import { table } from "./table.js";

/** @typedef {Omit<RoleQuota, "role">} Quota */

/** What a role consumes of a resource, against its limit if it has one. @param {Quota} quota @param {string} name */
export function consumption({ consumed, limits }, name) {
  const part = consumed[name] ?? 0;
  return name in limits ? meter(name, part, limits[name]) : amount(name, part);
}

/** @param {Quota} quota */
export function quotaTable(quota) {
  const { consumed, guarantees, limits } = quota;
  const given = (/** @type {Counts} */ amounts) => (/** @type {string} */ name) =>
    name in amounts ? amount(name, amounts[name]) : muted("none");
  return table(
    [
      { title: "Resource", cell: resourceName },
      { title: "Consumed", cell: (name) => consumption(quota, name) },
      { title: "Guarantee", cell: given(guarantees) },
      { title: "Limit", cell: given(limits) },
    ],
    Object.keys({ cpus: 0, mem: 0, ...consumed, ...guarantees, ...limits }),
  );
}
