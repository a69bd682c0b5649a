// Cluster page: health problems, brokers and their disks, controllers, and broker configs.

import { get, path, post } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { UNKNOWN, count, duration, plural, size } from "../lib/format.js";
import { isClusterDescribeDenied, mayChangeBrokerConfigs, mayChangeCluster } from "../lib/permissions.js";
import { badge, bar, button, callout, card, grid, loading, pageHeader, select, simpleTable, stats, tabs } from "../lib/ui.js";
import { configTable, description, unavailable } from "./configs.js";
import { openPlanDialog, reassignmentsTab } from "./reassignments.js";

const TABS = [["", "Brokers", brokersTab], ["configs", "Configuration", configsTab], ["reassignments", "Reassignments", reassignmentsTab]];

export function cluster(page) {
  const current = TABS.find(([key]) => key === page.parts[1]) ?? TABS[0];
  const state = { cluster: null };
  page.every(5000, async () => {
    state.cluster = await get("/api/cluster", {}, page.signal);
  });
  const content = current[2](page, state);
  const actions = ({ brokers, electable }) => [
    electable > 0 && button("Elect preferred leaders", { icon: "RefreshCw", onclick: () => openElectionDialog(page, electable) }),
    brokers.length > 1 && button("Balance", { kind: "primary", icon: "Scale", onclick: () => openPlanDialog(page) }),
  ];
  const view = () => [
    pageHeader({
      title: "Cluster",
      badges: state.cluster && healthBadge(state.cluster.problems),
      subtitle: state.cluster && `Cluster ID ${state.cluster.id}`,
      actions: state.cluster && mayChangeCluster(page, "ALTER") && actions(state.cluster),
    }),
    tabs("Cluster views", TABS.map(([key, label]) => ({ label, href: key ? path("cluster", key) : "/cluster", current: key === current[0] }))),
    state.cluster ? content() : loading(page),
  ];
  return { title: "Cluster", view };
}

const problemTone = (problem) => (problem.severity === "warning" ? "warn" : "bad");

function healthBadge(problems) {
  if (problems.error_message) return null;
  return problems.count ? badge(plural(problems.count, "problem"), problemTone(problems.listed[0])) : badge("Healthy", "good");
}

function openElectionDialog(page, electable) {
  openDialog(page, {
    title: "Elect preferred leaders?",
    action: "Elect leaders",
    review: async () => [
      `The leadership of ${plural(electable, "partition")} moves to the preferred replica, which is in sync.`,
      "No data is copied or lost. Clients of these partitions reconnect to the new leader.",
    ],
    submit: async () => `Elected the preferred leader of ${plural((await post("/api/cluster/elections", {})).elected, "partition")}.`,
  });
}

function brokersTab(page, state) {
  return () => {
    const { problems, quorum, features, brokers } = state.cluster;
    const featuresCard = card({ title: "Feature levels", flush: !features.error_message },
      unavailable(features) ?? featureTable(features));

    if (problems.error_message && isClusterDescribeDenied(page)) {
      return [
        callout("info", "Health checks, disks and controllers require the Describe permission on the cluster. ",
          "Replicas and leaders are counted only for your topics."),
        card({ title: "Brokers", flush: true }, brokerTable(page, brokers, { showsDisks: false })),
        featuresCard,
      ];
    }

    return [
      keyFigures(state.cluster),
      problems.error_message && callout("info", `The health check did not run: ${problems.error_message}.`),
      problems.count > 0 && problemsCard(problems),
      card({ title: "Brokers", flush: true }, brokerTable(page, brokers, { showsDisks: true })),
      grid(
        card({
          title: "Controllers",
          subtitle: quorum.voters && `Leader epoch ${quorum.epoch}, high watermark ${count(quorum.committed)}`,
          flush: Boolean(quorum.voters),
        }, unavailable(quorum) ?? quorumTable(quorum)),
        featuresCard),
    ];
  };
}

function keyFigures({ brokers, partitions, quorum, electable }) {
  const online = brokers.filter((broker) => broker.is_online);
  const dirs = online.flatMap((broker) => (broker.log_dirs.error_message ? [] : broker.log_dirs));
  const controller = Number.isInteger(quorum.leader) ? `Node ${quorum.leader}` : UNKNOWN;
  return stats([
    { label: "Brokers online", value: `${online.length} of ${brokers.length}`, tone: online.length < brokers.length ? "bad" : null },
    { label: "Active controller", value: controller, hint: quorum.voters && plural(quorum.voters.length, "voter") },
    { label: "Partitions", value: count(partitions), hint: electable ? `${count(electable)} not on the preferred leader` : null },
    { label: "Replicas", value: count(brokers.reduce((sum, broker) => sum + broker.replicas, 0)) },
    { label: "Log size", value: size(dirs.length ? dirs.reduce((sum, dir) => sum + dir.bytes, 0) : null),
      hint: online.length < brokers.length ? "Online brokers only" : "All replicas" },
  ]);
}

function problemsCard({ listed, count: total }) {
  const problem = (item) => callout(problemTone(item),
    h("p", null, h("strong", null, item.subject), ` ${item.reason}.`), h("p", null, "Suggested action: ", description(item.fix)));
  return card({ title: "Problems" }, listed.map(problem), total > listed.length && h("p.muted", null, `and ${count(total - listed.length)} more`));
}

function disk(dir) {
  const usage = () => [
    dir.disk !== null && bar(dir.disk - dir.free, dir.disk, `Disk usage of ${dir.path}`),
    `${size(dir.bytes)} of logs`,
    dir.disk !== null && h("span.muted", null, `, ${size(dir.free)} free`),
  ];
  return h("div.log-dir", null,
    h("p", null, dir.error ? badge(`offline: ${dir.error}`, "bad") : usage()), h("p.muted", { title: dir.path }, dir.path));
}

function brokerTable(page, brokers, { showsDisks }) {
  const actions = ({ id }) => [
    brokers.length > 1 && mayChangeCluster(page, "ALTER")
      && button("Drain", { icon: "LogOut", small: true, "aria-label": `Drain broker ${id}`, onclick: () => openPlanDialog(page, id) }),
    button(`Configs of broker ${id}`, { icon: "Settings", iconOnly: true, small: true, href: `/cluster/configs?broker=${id}` }),
  ];
  const disks = ({ log_dirs: dirs }) => (dirs.error_message ? h("span.muted", null, dirs.error_message) : dirs.map(disk));
  return simpleTable({
    label: "Brokers",
    id: (broker) => String(broker.id),
    rows: brokers,
    columns: [
      { name: "ID", render: (broker) => h("strong", null, String(broker.id)) },
      { name: "State", render: (broker) => (broker.is_online ? badge("Online", "good") : badge("Offline", "bad")) },
      { name: "Address", kind: "wide", render: (broker) => broker.address },
      { name: "Rack", kind: "wide", render: (broker) => broker.rack ?? UNKNOWN },
      { name: "Version", kind: "wide", render: (broker) => broker.version ?? h("span", { title: "The broker does not report its version" }, UNKNOWN) },
      { name: "Replicas", kind: "number", render: (broker) => count(broker.replicas) },
      { name: "Leaders", kind: "number wide", render: (broker) => count(broker.leaders) },
      showsDisks && { name: "Disks", kind: "wide", render: disks },
      { name: "Actions", kind: "row-actions", render: actions },
    ].filter(Boolean),
  });
}

function featureTable(features) {
  const columns = [{ name: "Feature", render: (item) => item.name }, { name: "Level", kind: "number", render: (item) => String(item.level) }];
  return simpleTable({ label: "Feature levels", rows: features, columns });
}

function quorumTable({ leader, voters, observers }) {
  const role = (replica) => (replica.node === leader ? badge("Active", "info") : badge(voters.includes(replica) ? "Voter" : "Observer"));
  const progress = ({ behind_ms: behind }) => {
    if (behind === null) return badge("Unreachable", "bad");
    return behind < 2000 ? badge("Caught up", "good") : badge(`${duration(behind / 1000)} behind`, "warn");
  };
  return simpleTable({
    label: "Controllers",
    rows: [...voters, ...observers],
    columns: [
      { name: "Node", render: (replica) => String(replica.node) },
      { name: "Role", render: role },
      { name: "State", render: progress },
      { name: "Log end offset", kind: "number", render: (replica) => (replica.end < 0 ? UNKNOWN : count(replica.end)) },
    ],
  });
}

function configsTab(page, state) {
  const broker = page.query.get("broker") ?? "default";
  const url = path("api", "cluster", "configs", broker);
  const isOffline = () => state.cluster?.brokers.some((item) => String(item.id) === broker && !item.is_online);
  let configs = null;
  page.every(15000, async () => {
    try {
      configs = (await get(url, {}, page.signal)).configs;
    } catch (error) {
      // The view explains an offline broker.
      if (!isOffline()) throw error;
    }
  });
  const table = configTable(page, {
    scope: broker === "default" ? "every broker that does not override it" : `broker ${broker}`,
    mayEdit: () => mayChangeBrokerConfigs(page),
    effect: (changes) => Object.keys(changes).some((name) => /^log\.(retention\.|cleanup\.policy)/.test(name))
      && callout("warn", "Every topic without its own setting follows this config. Records that it no longer retains are deleted permanently."),
    save: (changes) => post(url, changes),
  });
  return () => {
    const option = ({ id, is_online: isOnline }) => [id, `Broker ${id}${isOnline ? "" : " (offline)"}`];
    const options = [["default", "Cluster-wide"], ...state.cluster.brokers.map(option)];
    const scope = select(options,
      { "aria-label": "Scope", value: broker, onchange: (event) => page.go(`/cluster/configs?broker=${event.target.value}`) });
    if (isOffline()) {
      const note = callout("warn", `Broker ${broker} is offline. Only the broker itself reports its configs.`);
      return [h("div.tools", null, scope), note];
    }
    return configs ? table(configs, scope) : [h("div.tools", null, scope), loading(page)];
  };
}
