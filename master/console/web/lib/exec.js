// Runs a command in a task's container, with the calls that `caprock task exec` sends, so the same
// ACLs and records apply. Browsers cannot stream a request body, so each piece of input is one
// request.

import { getJson, onAgent, request } from "./api.js";
import { session } from "./session.js";

const RECORDS = "application/recordio";
const JSON_TYPE = "application/json";
/** The longest timeout that browsers support. */
const UNLIMITED_MS = 2 ** 31 - 1;
const INPUT_PIECE_BYTES = 16 * 1024;
const PROBE_TIMEOUT_MS = 8000;
/** Agents send a heartbeat every 30 seconds. */
const SILENCE_MAX_MS = 120_000;

/** @typedef {{rows: number, columns: number}} Size */

const encoder = new TextEncoder();

/** @param {string} binary one character for each byte */
function bytesOf(binary) {
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at);
  return bytes;
}

/**
 * Reads the next piece. A proxy or a firewall may drop a connection without closing it.
 * @param {ReadableStreamDefaultReader<Uint8Array>} reader
 */
async function nextOf(reader) {
  let timer;
  /** @type {Promise<never>} */
  const silence = new Promise((_, reject) => {
    timer = setTimeout(reject, SILENCE_MAX_MS);
  });
  try {
    return await Promise.race([reader.read(), silence]);
  } catch (cause) {
    throw new Error("The connection to the terminal was lost.", { cause });
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Returns the output in a RecordIO stream, where each record follows its length and a newline. All
 * records that have arrived are joined, because a terminal is slow with many small writes.
 * @param {ReadableStream<Uint8Array>} body
 */
async function* outputOf(body) {
  const [reader, decoder] = [body.getReader(), new TextDecoder()];
  // The records are JSON with base64 data, so their length in bytes is their length in characters.
  let text = "";
  for (let read = await nextOf(reader); !read.done; read = await nextOf(reader)) {
    text += decoder.decode(read.value, { stream: true });
    let output = "";
    for (let start = text.indexOf("\n") + 1; start > 0; start = text.indexOf("\n") + 1) {
      const end = start + Number(text.slice(0, start));
      if (text.length < end) break;
      output += atob(JSON.parse(text.slice(start, end)).data?.data ?? "");
      text = text.slice(end);
    }
    if (output) yield bytesOf(output);
  }
}

/**
 * Chooses the connections for the output. Over HTTP/1.1, a browser opens six connections to a host,
 * and each terminal holds one. Requests without cookies have six of their own, so that terminals
 * cannot block keys and pages. The session is not a cookie, but a reverse proxy may need one.
 * @param {AbortSignal} signal
 * @returns {Promise<RequestCredentials>}
 */
async function credentialsForOutput(signal) {
  const timeout = AbortSignal.timeout(PROBE_TIMEOUT_MS);
  try {
    /** @type {Session} */
    const { principal } = await getJson("console/session", {
      credentials: "omit",
      signal: AbortSignal.any([signal, timeout]),
    });
    return principal === session.info?.principal ? "omit" : "same-origin";
  } catch {
    if (!timeout.aborted) return "same-origin";
  }
  // This fails if the cause is the master and not the browser.
  await getJson("console/session", { signal });
  throw new Error(
    `A browser allows six terminals for ${location.host}. Close one, or use caprock task exec.`,
  );
}

export class Exec {
  #path;
  #id;
  #abort = new AbortController();
  /** Input that waits for the request before it, which keeps keys in order. @type {object[]} */
  #queue = [];
  #canSend = false;
  /** @type {unknown} */
  #failure;

  /** @param {string} agentId @param {ContainerId} parent */
  constructor(agentId, parent) {
    this.#path = onAgent(agentId, "api/v1");
    const random = [...crypto.getRandomValues(new Uint32Array(4))];
    this.#id = { value: random.map((part) => part.toString(16)).join("-"), parent };
  }

  /** @param {string} body @param {Record<string, string>} headers @param {import("./api.js").Options} [more] */
  #post(body, headers, more) {
    const signal = this.#abort.signal;
    return request(this.#path, { method: "POST", body, headers, signal, ...more });
  }

  /**
   * Runs a program until it exits, and returns its wait status.
   * @param {string[]} words
   * @param {Size} size
   * @param {(data: Uint8Array) => Promise<void>} show the next output waits for it
   * @returns {Promise<number | undefined>}
   */
  async run(words, size, show) {
    const environment = { variables: [{ name: "TERM", value: "xterm-256color" }] };
    const launch = {
      type: "LAUNCH_NESTED_CONTAINER_SESSION",
      launch_nested_container_session: {
        container_id: this.#id,
        command: { shell: false, value: words[0], arguments: words, environment },
        container: { type: "MESOS", tty_info: { window_size: size } },
      },
    };
    const headers = { "Content-Type": JSON_TYPE, Accept: RECORDS, "Message-Accept": JSON_TYPE };
    try {
      const credentials = await credentialsForOutput(this.#abort.signal);
      const options = { credentials, timeoutMs: UNLIMITED_MS };
      const { body } = await this.#post(JSON.stringify(launch), headers, options);
      this.#canSend = true;
      this.#flush();
      for await (const data of outputOf(body ?? new Blob().stream())) await show(data);
      const wait = {
        type: "WAIT_NESTED_CONTAINER",
        wait_nested_container: { container_id: this.#id },
      };
      const answer = await this.#post(JSON.stringify(wait), {
        "Content-Type": JSON_TYPE,
        Accept: JSON_TYPE,
      });
      return (await answer.json()).wait_nested_container?.exit_status;
    } catch (error) {
      throw this.#failure ?? error;
    } finally {
      this.close();
    }
  }

  /** @param {string} text */
  type(text) {
    const bytes = encoder.encode(text);
    for (let at = 0; at < bytes.length; at += INPUT_PIECE_BYTES) {
      const data = btoa(String.fromCharCode(...bytes.subarray(at, at + INPUT_PIECE_BYTES)));
      this.#queue.push({ type: "DATA", data: { type: "STDIN", data } });
    }
    this.#flush();
  }

  /** @param {Size} size */
  resize(size) {
    this.#queue.push({
      type: "CONTROL",
      control: { type: "TTY_INFO", tty_info: { window_size: size } },
    });
    this.#flush();
  }

  /** The agent kills the program when its connection closes. */
  close() {
    this.#abort.abort();
  }

  async #flush() {
    if (!this.#canSend || this.#queue.length === 0 || this.#abort.signal.aborted) return;
    this.#canSend = false;
    const pieces = this.#queue.splice(0, 16).map((io) => ({ type: "PROCESS_IO", process_io: io }));
    const calls = [{ type: "CONTAINER_ID", container_id: this.#id }, ...pieces].map((input) =>
      JSON.stringify({ type: "ATTACH_CONTAINER_INPUT", attach_container_input: input }),
    );
    const body = calls.map((call) => `${encoder.encode(call).length}\n${call}`).join("");
    try {
      await this.#post(body, { "Content-Type": RECORDS, "Message-Content-Type": JSON_TYPE });
    } catch (error) {
      // The program has exited, and the end of its output follows.
      if (Object(error).status === 404) return;
      // Continuing after lost keys would run a different command than the one that was typed.
      this.#failure = error;
      this.close();
    }
    this.#canSend = true;
    this.#flush();
  }
}
