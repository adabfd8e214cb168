// The JSON of the routes that the console reads. The Rust side is in master/own-api/src/console.

type Child = VNode | string | number | false | null | undefined | Child[];
interface VNode {
  tag: string;
  props: Record<string, unknown>;
  children: Children;
}
/** The children of an element by their identities, in order. */
type Children = Map<string, VNode | string>;
type Query = Record<string, string | number | undefined>;
type Counts = Record<string, number>;
type Tone = "ok" | "done" | "info" | "pending" | "warning" | "error" | "neutral";

interface Route {
  /** The decoded segments of the path. */
  path: string[];
  query: Record<string, string>;
}
interface View {
  title: string;
  body: Child;
  /** Whether any member can answer all requests of the page, so it is current without a leader. */
  needsNoLeader?: boolean;
}

interface Session {
  principal: string | null;
  login_required: boolean;
  has_passwords: boolean;
  has_provider?: boolean;
  is_relayed?: boolean;
  local_user?: string | null;
}

interface Owned {
  /** It is absent or null for the default team. */
  team?: string | null;
  /** Whether it is the job runner, which all teams use. */
  is_shared?: boolean;
}
/** Where a job is submitted, and as which user. A cluster without teams takes no team. */
interface Target {
  team?: string;
  user: string;
}
interface TeamMember {
  principal: string;
  permissions: "viewer" | "submitter" | "admin";
}
interface Team {
  name: string;
  roles: string[];
  users: string[];
  members: TeamMember[];
  permissions: string | null;
  revision?: string;
}
interface TeamList {
  enforced: boolean;
  teams: Team[];
}

interface Page<Row> {
  rows: Row[];
  total: number;
  matched: number;
  states: Counts;
  offset: number;
  limit: number;
  sort: string;
}

interface Amounts {
  cpus: number;
  mem: number;
  disk: number;
  gpus: number;
}

interface Allocation {
  total: Amounts;
  holders: Holder[];
  hidden: Amounts;
  omitted: Amounts;
  unallocated: Amounts;
  teams: { name: string; allocated: Amounts; quotas: RoleQuota[] }[];
}
interface Holder extends Owned {
  name: string;
  job?: number;
  framework_id: string;
  user: string;
  principal?: string;
  tasks: number;
  allocated: Amounts;
}
interface RoleQuota {
  role: string;
  consumed: Counts;
  guarantees: Counts;
  limits: Counts;
}

interface DiskUsage {
  total_bytes: number;
  free_bytes: number;
  entries: DiskEntry[];
}
interface DiskEntry extends Owned {
  kind: string;
  bytes: number;
  name?: string;
  user?: string;
  role?: string;
}

interface Drain {
  agent_id: string;
  force_at_ms?: number;
  waiting_for: { message: string }[];
}

interface Member {
  id: number;
  address: string;
  voter: boolean;
  reachable: boolean | null;
  lag_entries: number | null;
  last_contact_ms: number | null;
  is_spare?: boolean;
  /** What distinguishes it from an ordinary voter, such as `is a spare`. */
  seat?: string | null;
  round_trip_ms?: number | null;
  replication?: { state: string; description: string } | null;
  status: {
    role: string;
    term: number;
    serving: boolean;
    isolated?: boolean;
    agents?: number | null;
    frameworks?: number | null;
    version: string;
    fsync_p99_ms: number | null;
    problem: string | null;
  } | null;
}
interface Allowed {
  transfer: boolean;
  drain: boolean;
  deactivate: boolean;
  reactivate: boolean;
  read_logs: boolean;
  set_secrets?: boolean;
  /** A user as which jobs may run. */
  submit_as: string | null;
}
interface Quorum {
  cluster: string | null;
  may: Allowed;
  teams?: {
    name: string;
    submit_as: string | null;
    manage_members: boolean;
    set_secrets?: boolean;
    /** It is set if the user is a viewer in the team. */
    viewer?: { admins: string[] } | null;
  }[];
  member: number;
  leader: number | null;
  term: number;
  version: string;
  problem: string | null;
  failure_tolerance: number | null;
  members: Member[];
}

interface Problem {
  kind: string;
  status: string;
  message: string;
  subject?: number;
}
interface Check {
  name: string;
  status: string;
  problems: Problem[];
  is_partial?: boolean;
}
interface Verdict {
  status: string;
  checks: Check[];
}

interface HeldItem {
  item: string;
  kind: string;
  name: string;
  action: string;
  alternative: string;
  detail: string;
}

interface Overview {
  agents: Counts;
  frameworks: Counts;
  tasks: Counts;
  jobs: { states: Counts } | null;
  total: Amounts;
  allocated: Amounts;
  sample: { busy_agents: number; agents: { id: string; allocated: Amounts }[] };
}

interface Agent {
  id: string;
  hostname: string;
  address: string;
  version: string;
  state: string;
  deactivated: boolean;
  attributes: string[];
  total: Amounts;
  allocated: Amounts;
  task_count: number;
  registered_ms: number;
  tasks: Task[] | null;
}
interface AgentDetail extends Agent {
  software: string | null;
  limits_memory?: boolean | null;
  conditions: { kind: string; message: string }[];
  reserved: Record<string, Amounts>;
  ports: string;
  unreachable_ms: number | null;
  drain_started_ms: number | null;
  maintenance_ms: number | null;
}

interface Task extends Owned {
  id: string;
  job?: { id: number; name: string } | null;
  name: string;
  launch: number;
  state: string;
  healthy: boolean | null;
  message: string;
  framework_id: string;
  framework: string;
  agent_id: string;
  hostname: string | null;
  resources: Amounts;
  launched_ms: number;
  ended_ms: number | null;
}
interface TaskStatus {
  time_ms: number | null;
  state: string;
  reason: string | null;
  healthy: boolean | null;
  message: string;
}
interface ContainerId {
  value: string;
  parent?: ContainerId;
}
interface TaskDetail extends Task {
  may?: { kill: boolean; exec: boolean; read: boolean };
  container_id?: ContainerId | null;
  history: TaskStatus[];
  labels: string[];
  image: string | null;
  user: string;
  role: string | null;
  ports: string;
  executor_id: string;
  sandbox: string;
}

interface Framework extends Owned {
  id: string;
  name: string;
  state: string;
  user: string;
  principal: string | null;
  hostname: string | null;
  roles: string[];
  task_count: number;
  allocated: Amounts;
  registered_ms: number;
  removed_ms: number | null;
  deadline_ms: number | null;
  may_tear_down?: boolean;
}

interface Role extends Owned {
  name: string;
  state: string;
  weight: number;
  framework_count: number;
  allocated: Amounts;
  reserved: Amounts;
  consumed: Counts;
  guarantees: Counts;
  limits: Counts;
}

interface Secret extends Owned {
  name: string;
  state: string;
  version: number;
  updated_ms: number;
  principal: string;
  jobs: { id: number; name: string }[];
  job_count: number;
}

interface Volume extends Owned {
  id: string;
  state: string;
  agent_id: string;
  hostname: string;
  role: string;
  size_mb: number;
  tasks: Task[];
}

interface Job extends Owned {
  id: number;
  name: string;
  kind: string;
  state: string;
  user: string;
  principal?: string;
  on_behalf_of?: string;
  submitted_at: number;
  ended_at?: number;
  /** Whether it was cancelled because the failure that it has waited for did not happen. */
  unneeded?: boolean;
  tasks: Counts;
  /** How many of the running tasks are on agents without contact. */
  unreachable?: number;
  reason?: string;
  on_hold?: boolean;
  position?: number;
  expected_start?: number;
  obstacle?: { kind: string; job?: number; role?: string; agent?: string };
  next_start?: number;
  started_by?: number;
  run_states?: Counts;
  last_run?: Job;
}
interface JobVersion {
  version: number;
  created_at: number;
  author?: string;
  state: string;
  changes: string[];
  failure?: string;
  missing_files?: string;
}
interface StoredResult {
  index: number;
  files?: { size: number };
  logs: { task: string };
  saved_at: number;
  expires_at?: number;
}
interface JobDetail extends Job {
  results?: StoredResult[];
  may_change?: boolean;
  revision?: string;
  notes?: string[];
  timeline?: Attempt[];
  /** The host names of the agents in the timeline, by ID. */
  hostnames?: Record<string, string>;
  cancelled_by?: string;
  framework_id: string;
  after?: number[];
  inputs?: ResolvedInput[];
  version: number;
  volumes?: {
    index: number;
    name: string;
    agent_id: string;
    hostname: string;
    size_mb: number | null;
  }[];
  details_expired?: boolean;
  spec: {
    name: string;
    role?: string;
    gpus?: number;
    priority?: number;
    time_limit?: string;
    max_failures?: number;
    preemptible?: boolean;
    gang?: boolean;
    command: string;
    image?: string;
    cpus: number;
    mem: number;
    count: number;
    schedule?: string;
    time_zone?: string;
    every_agent?: boolean;
    output?: string;
    workspace?: string;
    results?: string[];
    sidecars?: { name: string; cpus: number; mem: number }[];
    service?: {
      stop_first?: boolean;
      routes?: ServiceRoute[];
      health?: { http?: string; tls?: boolean; port?: string };
    };
    volumes?: { name?: string }[];
  };
  rollout?: { state: string; ready: number; desired: number };
  history?: JobVersion[];
  /** The difference between the versions in the parameter `compare`, or the effect of `rollback`. */
  changes?: Change[];
  schedule?: { paused: boolean; next_starts: number[] };
}
interface Attempt {
  id: string;
  index: number;
  version?: number;
  agent: { id: string; address: string };
  started_at?: number;
  ended_at: number;
  reason: string;
  message: string;
  has_sidecars?: boolean;
}
interface ServiceRoute {
  host?: string;
  path?: string;
  strip_path?: boolean;
  tcp?: number;
  port?: string;
  protocol?: string;
  insecure_skip_verify?: boolean;
}
interface Run {
  index: number;
  value?: string;
  state: string;
  id?: string;
  agent?: { id: string };
  hostname: string;
  ports?: number[];
  started_at?: number;
  healthy?: boolean;
  ready?: boolean;
  unready_message?: string;
  failures: number;
  next_try?: number;
  ended_at?: number;
  cpu_ms?: number;
  peak_mem_bytes?: number;
  message?: string;
  version?: number;
  replaces?: Run;
  has_sidecars?: boolean;
  attempts?: Attempt[];
}
interface ServicePort {
  name: string | null;
  number: number;
  protocol: string | null;
}
interface ServiceInstance {
  task_id: string;
  address: string;
  state: string;
  ports: ServicePort[];
}

interface UsageRow {
  day?: string;
  team?: string;
  user?: string;
  attempts: number;
  cpu_hours_allocated: number;
  cpu_hours_used: number | null;
  cpu_hours_unmeasured: number;
  mem_gib_hours_allocated: number;
  mem_gib_hours_used: number | null;
  mem_gib_hours_unmeasured: number;
  gpu_hours_allocated: number;
  gpu_hours_used?: number | null;
  gpu_hours_unmeasured?: number;
  gpu_mem_gib_hours_used?: number | null;
}

interface UsageReport {
  from: string;
  to: string;
  rows: UsageRow[];
}

interface ClusterEvent {
  index: number;
  time_ms: number;
  kind: string;
  action: string;
  severity: "info" | "warning" | "error";
  message: string;
  who: string;
  attributes: Record<string, string>;
}
interface EventPage {
  events: ClusterEvent[];
  more: boolean;
  incomplete?: { kind: string; before_ms: number }[];
}

interface Container {
  container_id: string;
  framework_id: string;
  executor_id: string;
  statistics?: {
    timestamp: number;
    cpus_user_time_secs?: number;
    cpus_system_time_secs?: number;
    mem_rss_bytes?: number;
  };
}
interface SandboxFile {
  path: string;
  mode: string;
  size: number;
  mtime: number;
  uid: string;
}

interface Reason {
  text: string;
  advice: string;
  agents: number;
  examples: string[];
}
interface OfferObstacles {
  refused: Reason[];
  suppressed: boolean;
  connected?: boolean;
  would_get?: unknown[];
  would_get_agents?: number;
}
interface Explanation {
  about: string;
  connected?: boolean;
  offers?: { framework_id: string; framework_name: string }[];
  summary: string;
  roles?: (OfferObstacles & { role: string; share: number })[];
  frameworks?: (OfferObstacles & { framework_id: string; name: string; share: number })[];
  candidates?: {
    framework_id: string;
    name: string;
    role: string;
    resources: string;
    text: string;
  }[];
}

interface Change {
  field: string;
  old: unknown;
  new: unknown;
  diff?: string[];
}
interface ResolvedInput {
  input: string;
  job?: number;
  name?: string;
  follows_schedule?: boolean;
}

interface Plan extends Owned {
  name: string;
  id?: number;
  action: "create" | "update" | "unchanged";
  kind?: string;
  revision?: string;
  changes: Change[];
  inputs?: ResolvedInput[];
  starts: { tasks: number }[];
  stops: { tasks: number }[];
  evicts?: { job: number; tasks: number }[];
  unplaced: number;
  reason?: string;
  notes: string[];
}
