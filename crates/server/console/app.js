// The frame of the console: login, navigation and the polling loop.

import { Poll, Task, connection, request, setCredentials } from "./api.js";
import { Cluster } from "./cluster.js";
import { h, mount, patch, redraw } from "./dom.js";
import { clock } from "./format.js";
import { KeysPage } from "./keys.js";
import { OverviewPage } from "./overview.js";
import { RingPage } from "./ring.js";
import { currentRoute } from "./route.js";
import { badge, button, control, form, note, problem } from "./widgets.js";

/** How often the page looks for due requests. Each `Poll` has its own interval. */
const TICK_MS = 250;

/** @typedef {{ tick(): void, render(): Child }} Page */
/** @type {{ cluster: Cluster, pages: Map<string, Page> } | undefined} */
let session;

/** Where each page was left, so that its tab leads back there. @type {Map<string, string>} */
const addresses = new Map();

const login = { user: "", secret: "", task: new Task() };

async function start() {
  const cluster = new Cluster(await request("v1/whoami"));
  const pages = { Overview: new OverviewPage(cluster), Ring: new RingPage(cluster), Keys: new KeysPage(cluster) };
  session = { cluster, pages: new Map(Object.entries(pages)) };
  connection.needsLogin = false;
}

const startup = new Poll(2_000, start);

function currentPage() {
  const named = [...(session?.pages.keys() ?? [])].find((name) => name.toLowerCase() === currentRoute().page);
  return named ?? (session?.cluster.caller.monitor ? "Overview" : "Keys");
}

function tick() {
  // Requests with revoked credentials would count as failed logins.
  if (document.hidden || connection.needsLogin) return;
  if (!session) startup.tick();
  session?.cluster.tick();
  session?.pages.get(currentPage())?.tick();
}

function loginForm() {
  const submit = () =>
    login.task.run("Logging in…", async () => {
      setCredentials(login.user, login.secret);
      login.secret = "";
      await start();
    });
  const field = (/** @type {string} */ label, /** @type {"user" | "secret"} */ name, /** @type {import("./dom.js").Props} */ props) =>
    h("label", { class: "stack tight" }, label, control("input", props, login[name], (text) => (login[name] = text)));
  return form("card login", submit,
    h("h2", {}, "Log in"),
    session && note("Your login is no longer valid."),
    field("User", "user", { autocomplete: "username", autofocus: true }),
    field("Password or token", "secret", { type: "password", autocomplete: "current-password", required: true }),
    note("Leave the user empty for a token or the node's single password."),
    // Browsers count TLS and loopback addresses as secure.
    !isSecureContext && h("label", {}, h("input", { type: "checkbox", required: true }), " Send it in plaintext, although this page has no TLS"),
    problem(login.task.error),
    h("button", { class: "primary" }, login.task.running || "Log in"));
}

/** @param {Cluster | undefined} cluster */
function outage(cluster) {
  const others = cluster?.dev.value?.nodes.filter((node) => node.name !== cluster.self && node.state === "running") ?? [];
  return h("div", { class: "outage", role: "alert" },
    h("b", {}, `${cluster?.self ? `Node ${cluster.self}` : "The node"} is unreachable.`),
    ` It has not answered since ${clock(connection.lostAt)}, so this page is out of date. Retrying… `,
    others.length > 0 && h("a", { href: others[0].console }, `Open the console of ${others[0].name}`));
}

function draw() {
  const active = connection.needsLogin ? undefined : session;
  const [cluster, page] = [active?.cluster, currentPage()];
  const overview = cluster?.overview.value;
  if (currentRoute().page === page.toLowerCase()) addresses.set(page, location.hash);
  const tab = (/** @type {string} */ name) => h("a", { href: addresses.get(name) ?? `#${name.toLowerCase()}`, "aria-current": name === page && "page" }, name);
  document.title = [active && page, overview?.node, "Meridian"].filter(Boolean).join(" · ");
  patch(document.body, [
    h("header", { class: "bar" },
      h("h1", {}, h("img", { src: "console/icon.svg", alt: "" }), "Meridian"),
      h("nav", { "aria-label": "Pages" }, [...(active?.pages.keys() ?? [])].map(tab)),
      overview && note("Cluster ", h("b", {}, overview.cluster), ", seen from ", h("b", {}, overview.node)),
      cluster && (connection.lostAt ? badge("bad", "offline") : badge("good", "live")),
      cluster && connection.authorization && button(`Log out ${cluster.caller.user}`, () => location.reload(), { kind: "small" })),
    connection.lostAt > 0 && outage(cluster),
    h("main", { class: `stack ${connection.lostAt ? "stale" : ""}`, "data-key": active ? page : "login" },
      connection.needsLogin ? loginForm() : (active?.pages.get(page)?.render() ?? problem(startup.error))),
  ]);
}

mount(draw);
tick();
setInterval(tick, TICK_MS);
addEventListener("hashchange", () => {
  tick();
  redraw();
});
