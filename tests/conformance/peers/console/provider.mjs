// Minimal OpenID Connect provider for tests: node provider.mjs DIRECTORY ISSUER_PORT. It logs every visitor in as carol
// and redirects back immediately. It reads its certificate from DIRECTORY and writes its public keys there.

import { createHash, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";

const [directory, port] = process.argv.slice(2);
const issuer = `https://localhost:${port}`;
const { privateKey, publicKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
writeFileSync(`${directory}/keys.json`, JSON.stringify({ keys: [{ ...publicKey.export({ format: "jwk" }), kid: "one", use: "sig", alg: "ES256" }] }));

const encoded = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");
function token(claims) {
  const now = Math.floor(Date.now() / 1000);
  const signed = `${encoded({ alg: "ES256", kid: "one" })}.${encoded({ sub: "carol", iss: issuer, iat: now, exp: now + 600, ...claims })}`;
  return `${signed}.${sign("sha256", Buffer.from(signed), { key: privateKey, dsaEncoding: "ieee-p1363" }).toString("base64url")}`;
}

/** Pending logins by authorization code. Each code can be used once. */
const logins = new Map();
let renewals = 0;

function issueTokens({ nonce }) {
  // The token expires almost immediately, so the console's next request refreshes it.
  return { access_token: token({ aud: "kafka" }), id_token: token({ aud: "console", nonce }), refresh_token: "again", expires_in: 1, token_type: "Bearer" };
}

function exchange(form, authorization) {
  if (authorization !== `Basic ${Buffer.from("console:a%20secret").toString("base64")}`) throw new Error("invalid client credentials");
  // RFC 6749, section 2.3, which Okta enforces.
  if (form.has("client_id")) throw new Error("the client is named in both the header and the body");
  if (form.get("grant_type") === "refresh_token") {
    if (form.get("refresh_token") !== "again") throw new Error("invalid refresh token");
    renewals += 1;
    return issueTokens({});
  }
  const login = logins.get(form.get("code"));
  logins.delete(form.get("code"));
  const challenge = createHash("sha256").update(form.get("code_verifier") ?? "").digest("base64url");
  if (!login || login.challenge !== challenge || login.redirectUri !== form.get("redirect_uri")) throw new Error("invalid authorization code, code verifier or redirect URI");
  return issueTokens(login);
}

const server = createServer({ key: readFileSync(`${directory}/node-1.pem`), cert: readFileSync(`${directory}/node-1.pem`) }, async (request, response) => {
  const { pathname, searchParams } = new URL(request.url, issuer);
  const respond = (value) => response.end(JSON.stringify(value));
  if (pathname === "/.well-known/openid-configuration") return respond({ issuer, authorization_endpoint: `${issuer}/login`, token_endpoint: `${issuer}/token` });
  if (pathname === "/renewals") return respond(renewals);
  if (pathname === "/login") {
    const code = randomUUID();
    const redirectUri = searchParams.get("redirect_uri");
    logins.set(code, { redirectUri, challenge: searchParams.get("code_challenge"), nonce: searchParams.get("nonce") });
    response.writeHead(302, { location: `${redirectUri}?${new URLSearchParams({ code, state: searchParams.get("state") })}` });
    return response.end();
  }
  let body = "";
  for await (const chunk of request) body += chunk;
  try {
    respond(exchange(new URLSearchParams(body), request.headers.authorization));
  } catch (error) {
    response.statusCode = 400;
    respond({ error: error.message });
  }
});
server.listen(port, "127.0.0.1", () => console.log("ready"));
