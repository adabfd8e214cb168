// The entry point. Each page is a function from the route to its view; see lib/dom.js for how a
// view reaches the document, and lib/live.js for how it gets its data.

import { empty, link } from "./components/basics.js";
import { connectionState, liveQuorum } from "./components/connection.js";
import { closeDialogs } from "./components/dialog.js";
import { applyTheme, SECTIONS, shell, showShortcuts } from "./components/shell.js";
import { forgetUnanswered } from "./lib/api.js";
import { cluster } from "./lib/cluster.js";
import { patch } from "./lib/dom.js";
import { saveEdits } from "./lib/drafts.js";
import { installShortcuts } from "./lib/keyboard.js";
import { finishRendering, forgetAll, leavePage } from "./lib/live.js";
import { onRedraw, redraw } from "./lib/redraw.js";
import { currentRoute } from "./lib/router.js";
import { watchServer } from "./lib/server.js";
import { adoptLink, checkSession, followToken, resumeLogin, session } from "./lib/session.js";
import { agentPage } from "./pages/agent.js";
import { agentsPage } from "./pages/agents.js";
import { eventsPage } from "./pages/events.js";
import { frameworkPage, frameworksPage } from "./pages/frameworks.js";
import { jobPage } from "./pages/job.js";
import { jobsPage } from "./pages/jobs.js";
import { loginPage, noAccessPage } from "./pages/login.js";
import { masterLogsPage } from "./pages/master-logs.js";
import { mastersPage } from "./pages/masters.js";
import { overviewPage } from "./pages/overview.js";
import { restorePage } from "./pages/restore.js";
import { rolePage, rolesPage } from "./pages/roles.js";
import { searchPage } from "./pages/search.js";
import { secretsPage } from "./pages/secrets.js";
import { submitPage } from "./pages/submit.js";
import { closeTerminal } from "./pages/task/terminal.js";
import { taskPage } from "./pages/task.js";
import { tasksPage } from "./pages/tasks.js";
import { teamPage, teamsPage } from "./pages/teams.js";
import { usagePage } from "./pages/usage.js";
import { volumesPage } from "./pages/volumes.js";

/** The redraw interval. Displayed ages and staleness change even without new data. */
const TICK_MS = 1000;

/** @type {Map<string, (route: Route) => View>} */
const PAGES = new Map([
  ["", overviewPage],
  ["overview", overviewPage],
  ["login", overviewPage],
  ["jobs", jobsPage],
  ["jobs/*", jobPage],
  ["submit", submitPage],
  ["tasks", tasksPage],
  ["tasks/*/*", taskPage],
  ["masters", mastersPage],
  ["agents", agentsPage],
  ["agents/*", agentPage],
  ["frameworks", frameworksPage],
  ["frameworks/*", frameworkPage],
  ["roles", rolesPage],
  ["roles/*", rolePage],
  ["usage", usagePage],
  ["volumes", volumesPage],
  ["restore", restorePage],
  ["secrets", secretsPage],
  ["teams", teamsPage],
  ["teams/*", teamPage],
  ["logs", masterLogsPage],
  ["events", eventsPage],
  ["search", searchPage],
]);

/** @returns {View} */
const notFound = () => ({
  title: "Not found",
  body: empty("There is no such page", link("Go to the overview", [])),
});

/** Removes whatever one user has seen or typed, so that the next cannot read or submit it. */
function forgetUser() {
  cluster.quorum = undefined;
  closeTerminal();
  closeDialogs();
  forgetAll();
  forgetUnanswered();
}

/** @type {string | null | undefined} */
let shownUser;

/** @param {Route} route @returns {View} */
function view(route) {
  const { info } = session;
  const needsLogin =
    !info || (!info.principal && (info.login_required || route.path[0] === "login"));
  if (needsLogin || info.principal !== shownUser) forgetUser();
  shownUser = info?.principal;
  if (needsLogin) return loginPage();
  const quorum = liveQuorum();
  cluster.quorum = quorum.data;
  if (quorum.error?.status === 403) return noAccessPage(quorum.error.message);
  const pattern = route.path.map((segment, index) => (index === 0 ? segment : "*")).join("/");
  const { title, body, needsNoLeader } = (PAGES.get(pattern) ?? notFound)(route);
  return { title, body: shell(route, body, connectionState(quorum, needsNoLeader), quorum.data) };
}

export async function start() {
  const root = document.body.appendChild(document.createElement("div"));
  let shownPath = "";
  onRedraw(() => {
    saveEdits();
    const route = currentRoute();
    const path = JSON.stringify(route.path);
    if (path !== shownPath) {
      shownPath = path;
      leavePage();
      forgetUnanswered();
      scrollTo(0, 0);
    }
    applyTheme();
    const { title, body } = view(route);
    document.title = [title, cluster.quorum?.cluster, "Caprock"].filter(Boolean).join(" · ");
    patch(root, body);
    finishRendering();
  });
  addEventListener("hashchange", () => adoptLink().then(redraw));
  addEventListener("unauthenticated", checkSession);
  // Another tab has logged in or out, or has changed the theme.
  addEventListener("storage", followToken);
  document.addEventListener("visibilitychange", redraw);
  setInterval(() => document.hidden || redraw(), TICK_MS);
  installShortcuts(SECTIONS, showShortcuts);
  watchServer();
  await resumeLogin();
  if (!(await adoptLink())) await checkSession();
}
