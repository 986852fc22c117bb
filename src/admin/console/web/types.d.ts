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
  sendRate: number | null;
  consumeRate: number | null;
  diskUsedRatio: number | null;
  startedAt: number | null;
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
  messages: number | null;
  sendRate: number | null;
}

export interface Topic {
  name: string;
  sendRate: number;
  queues: {
    brokerName: string;
    queueId: number;
    minOffset: number;
    maxOffset: number;
    lastStoredAt: number;
  }[];
  groups: { name: string; lag: number | null; consumeRate: number | null }[];
}

export interface GroupRow {
  name: string;
  topics: string[];
  lag: number;
  consumeRate: number;
}

export interface Group {
  name: string;
  lag: number;
  consumeRate: number;
  queues: {
    topic: string;
    brokerName: string;
    queueId: number;
    maxOffset: number;
    consumerOffset: number;
    lag: number;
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
}

export interface Messages {
  items: Message[];
  total?: number;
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

export interface Queries {
  session: Session;
  cluster: { groups: BrokerGroup[] };
  topics: List<TopicRow>;
  topic: Topic;
  groups: List<GroupRow>;
  group: Group;
  messages: Messages;
  "dead-letters": List<{ name: string; messages: number | null; sendRate: number | null }>;
  "dead-letters/messages": Messages;
  quotas: List<QuotaRow>;
  users: List<User>;
}

export interface Actions {
  session: Session;
  "cluster/transfer-leader": { leaderId: number; term: number };
  topics: { name: string; brokerNames: string[] };
  messages: { msgId: string; sendStatus: string };
  "group/reset-offsets": { queues: object[] };
  "dead-letters/redeliver": { redelivered: number; alreadyRedelivered: number; discarded: number };
}

/** What a page is opened with. `signal` is aborted when the user leaves it. */
export interface Visit {
  parameters: URLSearchParams;
  signal: AbortSignal;
  session: Session;
}
