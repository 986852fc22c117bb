// The responses of the JSON API, for the type check of the page scripts. This file is not served.

export interface Warnings {
  warnings: string[];
}

export interface List<Row> {
  total: number;
  offset: number;
  items: Row[];
}

export interface Session {
  user: string | null;
  nameServers: string[];
  readOnly: boolean;
  version: string;
}

export interface Replica {
  name: string;
  address: string;
  role: string;
  term: number | null;
  committedIndex: number | null;
  lag: number | null;
  reason: string | null;
  warning: string | null;
  maintenance: boolean;
  sendRate: number | null;
  consumeRate: number | null;
  diskUsedRatio: number | null;
  startedAt: number | null;
}

export interface Fault {
  kind: string;
  target: string | null;
  atMs: number;
  end: number | null;
  hits: number;
}

export interface BrokerGroup {
  name: string;
  cluster: string;
  isRaft: boolean;
  leader: string | null;
  term: number | null;
  replicas: Replica[];
}

export interface TopicRow {
  name: string;
  system: boolean;
  brokerNames: string[];
  queues: number;
  perm: number;
  messageType: string | null;
  messages: number | null;
  sendRate: number | null;
}

export interface Topic {
  isPartial: boolean;
  name: string;
  sendRate: number;
  size: { localBytes: number; tieredBytes: number } | null;
  queues: {
    brokerName: string;
    queueId: number;
    minOffset: number;
    maxOffset: number;
    lastStoredAt: number;
  }[];
  groups: { name: string; lag: number | null; consumeRate: number | null }[];
}

export interface TopicConfig {
  brokerName: string;
  cluster: string;
  readQueues: number;
  writeQueues: number;
  perm: number;
  order: boolean;
  messageType: string | null;
  attributes: Record<string, string>;
}

export interface GroupConfig {
  brokerName: string;
  cluster: string;
  consumeEnable: boolean;
  consumeMessageOrderly: boolean;
  consumeBroadcastEnable: boolean;
  retryMaxTimes: number;
  retryQueueNums: number;
}

export interface Queue {
  topic: string;
  brokerName: string;
  queueId: number;
}

export interface Reader {
  id: string;
  queues: Queue[];
  sharedTopics: string[];
  error: string | null;
}

export interface Finding {
  severity: "note" | "warning" | "error" | "critical";
  check: string;
  subject: string;
  problem: string;
  remedy: string;
}

export interface DeadLetterRow {
  name: string;
  messages: number | null;
  sendRate: number | null;
  waiting: number | null;
  waitingIsUpperBound: boolean;
}

export interface GroupRow {
  paused: string[];
  isPartial: boolean;
  name: string;
  topics: string[];
  lag: number;
  lagAgeMs: number | null;
  clients: number | null;
  consumeRate: number;
}

export interface Group {
  isPartial: boolean;
  name: string;
  lag: number;
  lagAgeMs: number | null;
  subscriptions: { topic: string; expression: string | null }[];
  consumeRate: number;
  queues: {
    topic: string;
    brokerName: string;
    queueId: number;
    maxOffset: number;
    consumerOffset: number;
    lag: number;
    lagAgeMs: number | null;
    lastConsumedStoredAt: number;
  }[];
  clients: { id: string; address: string; language: string; version: string }[];
}

export interface Message {
  topic: string;
  msgId: string;
  offsetMsgId: string;
  queueId: number;
  queueOffset: number;
  bornTimestamp: number;
  bornHost: string;
  storeTimestamp: number;
  storeHost: string;
  reconsumeTimes: number;
  properties: Record<string, string>;
  body?: string;
  bodyBase64?: string;
  bodyBytes: number;
  bodyTruncated: boolean;
  redelivered?: boolean;
  dueAt?: number;
}

export interface Messages {
  items: Message[];
  total?: number;
  scanned?: number;
  pending?: Message[];
  next?: string | null;
}

export type QuotaRate = number | "unlimited" | undefined;

export interface QuotaRow {
  name: string;
  kind: "user" | "topic" | "group";
  brokerName: string;
  rates: Record<"sendRate" | "sendByteRate" | "consumeRate" | "consumeByteRate", QuotaRate>;
  throttled: {
    activity: "send" | "consume" | "coldRead";
    delayed: number;
    rejected: number;
    dropped: number;
    lastAgoMs: number;
  }[];
}

export interface User {
  name: string;
  type: string | null;
  status: string | null;
  brokerNames: string[];
  policies: {
    policyType: string;
    entries: { resource: string; actions?: string[] | null; sourceIps?: string[] | null; decision: string }[];
  }[];
}

export interface Server {
  group: string | null;
  id: number | null;
  address: string;
  role: string;
  maintenance: boolean;
  busy: string | null;
}

export interface HostStatus {
  host: string;
  mayStop: boolean;
  servers: Server[];
  findings: Finding[];
}

export type Drain = { sinceMs: number; closesMs: number } | null;

export type PendingCounts = Record<
  "timers" | "delayed" | "transactions",
  { count: number; latestDueMs: number | null }
>;

export interface PendingMessage {
  kind: "timer" | "delayed" | "transaction";
  topic: string;
  msgId: string | null;
  offsetMsgId: string;
  bornMs: number;
  dueMs: number | null;
  producerGroup: string | null;
  checks: number;
}

export interface DrainStatus {
  drain: Drain;
  canStop: boolean;
  acceptsSends: boolean;
  pending: PendingCounts;
  backlogs: {
    kind: "lag" | "retries" | "broadcast" | "deadLetters" | "unread";
    topic: string;
    group: string | null;
    messages: number;
    excluded: boolean;
  }[];
  omitted: number;
}

export interface MessageHistory {
  msgId: string;
  topic: string;
  tag: string | null;
  events: {
    kind: string;
    brokerName: string;
    atMs: number | null;
    dueMs: number | null;
    group: string | null;
    attempts: number | null;
    queueId: number | null;
    queueOffset?: number;
  }[];
  groups: { group: string; state: string; attempts: number; hasLocalRetries: boolean; reason: string }[];
  hiddenGroups: number;
}

export interface LiteTopic {
  name: string;
  brokerName: string;
  minOffset: number;
  maxOffset: number;
  lastStoredAt: number;
}

export interface LiteLag {
  name: string;
  lag: number;
  firstStoredAt: number;
}

export interface QueueLag extends Queue {
  group: string;
  lag: number;
  cause: string;
  reason: string;
  subscribedTopic: string | null;
  isWatching: boolean;
  blocking: { msgId: string; offsetMsgId: string; queueOffset: number; needsRestart: boolean } | null;
  suspects: { offsetMsgId: string } | null;
}

export interface Refusal {
  request: string;
  user: string | null;
  topic: string | null;
  address: string;
  reason: string;
  count: number;
}

export interface MemberFilter {
  topic: string;
  expression: string | null;
  clientIds: string[];
}

export interface Queries {
  maintenance: { replicas: Server[]; groups: { brokerName: string; cluster: string; drain: Drain }[] };
  "maintenance/host": HostStatus;
  drain: DrainStatus;
  pending: { groups: { brokerName: string; counts: PendingCounts; messages: PendingMessage[] }[] };
  session: Session;
  cluster: { groups: BrokerGroup[]; faults?: Fault[] };
  clusters: { names: string[] };
  doctor: { brokers: number; findings: Finding[]; notes: Finding[]; passed: string[] | null };
  topics: List<TopicRow>;
  topic: Topic;
  "topic/lite": { total: number; items: LiteTopic[]; next: string | null };
  "topic/choices": { messageTypes: string[]; queuesMax: number };
  "topic/config": { configs: TopicConfig[] };
  groups: List<GroupRow>;
  group: Group;
  "group/config": { configs: GroupConfig[] };
  "group/lag": { queues: QueueLag[]; filters: MemberFilter[]; refusals: Refusal[]; broadcasts: boolean };
  "group/lite": { lag: number; largest: LiteLag[]; oldest: LiteLag[] };
  "group/readers": { readers: Reader[] };
  "group/reset-preview": { skipped: number; repeated: number };
  messages: Messages;
  "message/history": { messages: MessageHistory[] };
  "dead-letters": List<DeadLetterRow>;
  "dead-letters/messages": Messages;
  quotas: List<QuotaRow>;
  users: List<User>;
}

/** The actions that return the addresses of the brokers that accepted them. */
type Changes = Record<
  | `${"topic" | "group"}/delete`
  | "groups"
  | "quotas"
  | "users"
  | `user/${"update" | "delete" | "grant" | "revoke"}`,
  { brokers: string[] }
>;

/** What a change would do. */
export interface Plan {
  changes: { brokerNames: string[]; fields: { name: string; from: unknown; to: unknown }[] }[];
  risks: { effect: string }[];
}

export interface Actions extends Changes {
  /** With `dryRun`. */
  "topic/update": Plan;
  "group/update": Plan;
  "maintenance/start": HostStatus;
  "maintenance/end": HostStatus;
  "drain/start": object;
  "drain/cancel": { wasDraining: boolean };
  session: Session;
  "cluster/transfer-leader": { leaderId: number; term: number };
  topics: { name: string; brokerNames: string[] };
  messages: { msgId: string; sendStatus: string };
  "group/reset-offsets": { queues: object[] };
  "group/pause": { fetched: number | null };
  "group/skip-message": object;
  "dead-letters/redeliver": { redelivered: number; alreadyRedelivered: number; discarded: number };
}

/** What a page is opened with. `signal` is aborted when the user leaves it. */
export interface Visit {
  parameters: URLSearchParams;
  signal: AbortSignal;
  session: Session;
}
