// @ts-check
// An Express application whose workers share sessions, a rate limit and a cache.
import cluster from "node:cluster";
import { RateLimitStore } from "@cleatkv/client/express-rate-limit";
import { SessionStore } from "@cleatkv/client/express-session";
import { KeyvStore } from "@cleatkv/client/keyv";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import { Keyv } from "keyv";

/** @typedef {session.Session & { user?: string }} UserSession */

const { PORT = "3000", WORKERS = "2", SESSION_SECRET: secret } = process.env;
if (!secret) throw new Error("set SESSION_SECRET");
const servers = process.env.NATS_URL ?? "127.0.0.1:4222";
const app = express();

app.use(session({
  store: new SessionStore({ servers }),
  secret, resave: false, saveUninitialized: false, rolling: true, cookie: { maxAge: 30 * 60_000 },
}));

const limiter = rateLimit({
  store: new RateLimitStore({ servers, prefix: "report" }),
  windowMs: 60_000, limit: 3,
});

const cache = new Keyv({ store: new KeyvStore({ servers }), ttl: 5 * 60_000 });
cache.on("error", (error) => console.error("cache:", error));

// A real application checks a password first.
app.post("/login/:user", (request, response, next) => request.session.regenerate((failure) => {
  if (failure) return next(failure);
  /** @type {UserSession} */ (request.session).user = request.params.user;
  request.session.save((error) => error ? next(error) : response.send("logged in\n"));
}));

app.post("/logout", (request, response, next) => request.session.destroy((error) => error ? next(error) : response.send("logged out\n")));

app.get("/", (request, response) => response.type("text").send(`hello, ${/** @type {UserSession} */ (request.session).user ?? "stranger"}\n`));

app.get("/report", limiter, (_request, response, next) => report().then((text) => response.send(text), next));

async function report() {
  if (await cache.get("report:daily")) return "cached report\n";
  await cache.set("report:daily", { orders: 42 });
  return "new report\n";
}

if (cluster.isPrimary) {
  for (let i = 0; i < Number(WORKERS); i++) cluster.fork();
  cluster.once("listening", (_worker, { port }) => console.log(`listening on 127.0.0.1:${port}`));
} else {
  app.listen(Number(PORT), "127.0.0.1");
}
