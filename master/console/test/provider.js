// A real OpenID Connect provider on the loopback interface, with a certificate from a private CA.

import { execFileSync } from "node:child_process";
import { generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { join } from "node:path";
import Oidc from "oidc-provider";

export const CLIENT_SECRET = "secret-of-the-client";

/** The provider's own pages would load fonts from the internet. @param {string} body */
const page = (body) => `<!doctype html><title>Provider</title>${body}`;

/** @param {string} directory */
function certificates(directory) {
  const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1";
  for (const words of [
    "-subj /CN=company -keyout company.key -out company.pem",
    "-subj /CN=provider -keyout provider.key -out provider.pem -CA company.pem -CAkey company.key " +
      "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
  ]) {
    execFileSync("openssl", `${request} ${words}`.split(" "), { cwd: directory, stdio: "pipe" });
  }
  const read = (/** @type {string} */ name) => readFileSync(join(directory, name));
  return { key: read("provider.key"), cert: read("provider.pem") };
}

/** The provider's own storage would not outlast a change of keys. @type {Map<string, any>} */
const records = new Map();

/** @param {string} kind @returns {import("oidc-provider").Adapter} */
function storageOf(kind) {
  const having = (/** @type {string} */ field, /** @type {string} */ value) =>
    [...records].filter(([key, it]) => key.startsWith(`${kind}:`) && it[field] === value);
  return {
    upsert: async (id, record) => void records.set(`${kind}:${id}`, record),
    find: async (id) => records.get(`${kind}:${id}`),
    findByUid: async (uid) => having("uid", uid)[0]?.[1],
    findByUserCode: async (code) => having("userCode", code)[0]?.[1],
    consume: async (id) => void Object.assign(records.get(`${kind}:${id}`), { consumed: 1 }),
    destroy: async (id) => void records.delete(`${kind}:${id}`),
    revokeByGrantId: async (id) => {
      for (const [key] of having("grantId", id)) records.delete(key);
    },
  };
}

export class Provider {
  /** The groups of each account. @type {Map<string, string[]>} */
  accounts = new Map();
  issuer = "";
  isDown = false;
  #key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;
  #keyId = randomUUID();
  /** @type {string[]} */
  #consoles = [];
  /** @type {import("node:http").RequestListener | undefined} */
  #handler;

  /** @param {string} directory receives the CA as company.pem */
  constructor(directory) {
    this.server = createServer(certificates(directory), (request, response) => {
      if (this.isDown || !this.#handler) request.socket.destroy();
      else this.#handler(request, response);
    });
  }

  async listen() {
    await once(this.server.listen(0, "127.0.0.1"), "listening");
    this.issuer = `https://127.0.0.1:${Object(this.server.address()).port}`;
  }

  stop() {
    this.server.close().closeAllConnections();
  }

  /** Withdraws the signing key, and uses a new one. */
  rotateKey() {
    this.#key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;
    this.#keyId = randomUUID();
    this.serve(this.#consoles);
  }

  /** Signs a token as a CI service does. @param {object} claims */
  token(claims) {
    const iat = Math.floor(Date.now() / 1000);
    const parts = [
      { alg: "RS256", kid: this.#keyId },
      { iss: this.issuer, iat, exp: iat + 300, ...claims },
    ];
    const signed = parts.map((it) => Buffer.from(JSON.stringify(it)).toString("base64url"));
    const signature = sign("sha256", Buffer.from(signed.join(".")), this.#key);
    return [...signed, signature.toString("base64url")].join(".");
  }

  /** @param {string[]} consoles the URLs to which browsers may return */
  serve(consoles) {
    this.#consoles = consoles;
    const oidc = new Oidc(this.issuer, this.#configuration());
    const callback = oidc.callback();
    this.#handler = async (request, response) => {
      const url = new URL(request.url ?? "", this.issuer);
      if (!url.pathname.startsWith("/interaction/")) return callback(request, response);
      const { params, session } = await oidc.interactionDetails(request, response);
      // A person who has just signed in consents without a page.
      const accountId = url.searchParams.get("name") ?? session?.accountId;
      if (!accountId) {
        const form =
          '<form><input name="name" aria-label="Account"><button>Sign in</button></form>';
        return response.setHeader("Content-Type", "text/html").end(page(form));
      }
      const grant = new oidc.Grant({ accountId, clientId: "caprock" });
      grant.addOIDCScope(String(params.scope));
      const result = { login: { accountId }, consent: { grantId: await grant.save() } };
      await oidc.interactionFinished(request, response, result);
    };
  }

  /** @returns {import("oidc-provider").Configuration} */
  #configuration() {
    const device = "urn:ietf:params:oauth:grant-type:device_code";
    const lasting = "AccessToken DeviceCode Grant IdToken Interaction RefreshToken Session";
    return {
      adapter: storageOf,
      clients: [
        {
          client_id: "caprock",
          client_secret: CLIENT_SECRET,
          application_type: "native",
          grant_types: ["authorization_code", "refresh_token", device],
          redirect_uris: ["http://127.0.0.1/callback", ...this.#consoles],
        },
      ],
      jwks: { keys: [{ ...this.#key.export({ format: "jwk" }), kid: this.#keyId }] },
      cookies: { keys: ["key-of-the-test"] },
      claims: { email: ["email"], groups: ["groups"] },
      pkce: { required: () => true },
      // A refresh token that is used twice ends the login.
      rotateRefreshToken: true,
      ttl: Object.fromEntries(lasting.split(" ").map((name) => [name, 3600])),
      findAccount: (_, sub) => {
        const groups = this.accounts.get(sub);
        return groups && { accountId: sub, claims: () => ({ sub, email: sub, groups }) };
      },
      renderError: (context, error) => {
        context.body = JSON.stringify(error);
      },
      features: {
        devInteractions: { enabled: false },
        deviceFlow: {
          enabled: true,
          userCodeConfirmSource: (context, form) => {
            context.body = page(`${form}<button form="op.deviceConfirmForm">Confirm</button>`);
          },
          successSource: (context) => {
            context.body = page("The device is logged in");
          },
        },
      },
    };
  }
}
