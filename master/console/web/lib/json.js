// Reads and writes JSON without changing the order of a job's `named_ports`. JavaScript sorts keys
// that are numbers, such as a port named "80", so those keys have a mark while they are in memory.

const PORTS = /"named_ports":\{[^{}]*\}/g;
const MARK = "#";

/** @param {string} text compact JSON */
export const parseJson = (text) =>
  JSON.parse(text.replace(PORTS, (ports) => ports.replace(/"(\d+)":/g, `"${MARK}$1":`)));

/** @param {unknown} value */
export const toJson = (value) =>
  JSON.stringify(value).replace(PORTS, (ports) => ports.replaceAll(`"${MARK}`, '"'));

/** @param {string} key of `named_ports` */
export const portName = (key) => key.replace(MARK, "");
