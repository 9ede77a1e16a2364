// The JSON that the page exchanges with `weft ui`, for tests/page/check. This file is not embedded in the program.
// Types have the names of the Rust types, and list only the fields that the page uses. A field with `skip_serializing_if` is
// optional. Any other `Option` can be null.

declare namespace api {
  // router/src/ui

  /** Request and reply by path. */
  interface Calls {
    look: { request: PollRequest; reply: PollReply };
    part: { request: Part; reply: Parts[Part] };
    layout: { request: LayoutRequest; reply: Layout };
  }

  /** Reasons why data is missing, by host name. */
  type Reasons = Record<string, string>;

  interface PollRequest {
    after: Record<string, number>;
    cluster: boolean;
    wait_ms: number;
    brief: boolean;
  }

  interface PollParts {
    status: Status;
    nodes: NodeRow[];
    peers: PeerRow[];
    health: ServiceHealth[];
    services: ServiceRow[];
    endpoints: EndpointRow[];
    networks: NetworkRow[];
  }

  interface PollReply extends Partial<PollParts> {
    events: Event[];
    missing: Reasons;
    failed: Partial<Record<keyof PollParts | 'events', string>>;
  }

  /** Results of `Part::read`. */
  interface Parts {
    warnings: Finding[];
    map: Map;
    ports: PortList;
    backends: ConnectionReport;
    policy: { policy: PolicyView; suggestions: { row: UnmatchedRow; command: string }[]; silent: Reasons };
  }

  type Part = keyof Parts;

  interface LayoutRequest {
    down: boolean;
    boxes: { size: number[]; group?: number }[];
    arrows: { from: number; to: number; label: number[] }[];
  }

  type Point = [x: number, y: number];
  type Rect = [left: number, top: number, width: number, height: number];

  interface Layout {
    boxes: Rect[];
    arrows: { points: Point[]; label: Point }[];
  }

  // router/model

  type Proto = 'tcp' | 'udp';
  type Severity = 'error' | 'warning' | 'note';
  type Liveness = 'alive' | 'silent' | 'down';
  type Condition = 'starting' | 'ready' | 'failing' | 'draining';
  type Presence = 'connected' | 'disconnected' | 'revoked' | 'unknown';
  type PolicyMode = 'off' | 'watch' | 'enforce';

  interface Status {
    node: string;
    name: string;
    warnings: string[];
    warning_details: Warning[];
  }

  interface Warning {
    code: string;
    text: string;
    remedy?: string;
    severity?: Severity;
    subject?: { kind: string; name: string };
  }

  interface Event {
    seq: number;
    time_ms: number;
    node: string;
    node_id: string;
    event: string;
    text: string;
    fields?: Record<string, string>;
  }

  interface NodeRow {
    node: string;
    name: string;
    liveness: Liveness;
    me: boolean;
    host_addrs: string[];
    draining?: boolean;
    too_old?: boolean;
  }

  interface PeerRow {
    node: string;
    carrier: string;
    carrier_why: string;
    path: string | null;
    tcp?: boolean;
    relay?: string;
    detour?: string;
    link?: { loss_percent: number; remaining_loss_percent: number; repair: string; repair_why: string };
    parity_bytes?: number;
    rtt_ms: number | null;
    idle: boolean;
    tx_bytes: number;
    rx_bytes: number;
    paths: { in_use: boolean; loss_percent?: number }[];
  }

  interface ServiceRow {
    name: string;
    selector?: Record<string, string>;
    ports: ServicePort[];
    description?: string;
    vip: string;
    vip6: string;
    states: BackendRow[];
    conflicts: string[];
    scheduling_in_force?: { scheduler?: 'hash' | 'round-robin' | 'least-connections' | 'source' };
  }

  interface ServicePort {
    proto: Proto;
    port: number;
    count?: number;
    publish: { addr: string | null; port: number }[];
  }

  interface BackendRow {
    id: string;
    name: string;
    ip: string;
    node: string;
    state: Condition;
    lost?: boolean;
    for_secs?: number;
    last_failure?: string;
  }

  interface ConnectionReport {
    backends: BackendConnections[];
    omitted: number;
    silent: Reasons;
  }

  interface BackendConnections {
    service: string;
    id: string;
    open: number | null;
    total: number;
    refused: number;
  }

  interface EndpointRow {
    state?: Condition;
    id: string;
    names: string[];
    kind: 'container' | 'host';
    ip: string;
    ip6: string;
    network: string;
    node: string;
    node_id: string;
    labels: Record<string, string>;
    ports?: string[];
    device?: DeviceRow;
    lost?: boolean;
  }

  interface DeviceRow {
    state: Presence;
    handshake_age_secs: number | null;
  }

  interface NetworkRow {
    name: string;
    net: string;
    net6: string;
    size: number;
    used: number;
    low: boolean;
    endpoints: number;
  }

  interface PortList {
    ports: PortRow[];
    silent: Reasons;
  }

  interface PortRow {
    proto: Proto;
    first: number;
    last: number;
    address?: string;
    leads_to: string;
    service?: string;
    project?: string;
    clients: string[] | null;
    open_on: OnHost<Opening>[];
    closed_on: OnHost<Closure>[];
  }

  type OnHost<T> = T & { host: string };

  interface Opening {
    public: boolean;
    nat?: boolean;
    only_at?: string[];
  }

  interface Closure {
    code: string;
    reason: string;
    at?: string;
  }

  interface PolicyView {
    rules: RuleRow[];
    networks: ModeSpec[];
    declarations: DeclarationRow[];
  }

  interface Rule {
    from: string;
    to: string;
  }

  interface RuleRow extends Rule {
    clients: number;
    servers: number;
    warning?: string;
  }

  interface UnmatchedRow extends Rule {
    networks: string[];
    connections: number;
    /** Unix time in seconds. */
    last: number;
  }

  interface ModeSpec {
    network: string;
    mode: PolicyMode;
  }

  interface DeclarationRow {
    container: string;
    node: string;
    clients: string;
    limited: boolean;
  }

  // router/inspect

  type BoxKind = 'containers' | 'service' | 'host' | 'target' | 'lan' | 'device' | 'clients' | 'servers' | 'unknown';
  type ArrowState = 'refused' | 'failing' | 'no-rule' | 'allowed' | 'ended';

  interface Finding extends Warning {
    hosts: string[];
    command: string | null;
  }

  type Standing =
    'down' | 'crash-loop' | 'stopped' | 'degraded' | 'no-backend' | 'unknown' | 'outdated' | 'changing' | 'reduced' | 'off' | 'ok' | 'completed';

  interface ServiceHealth {
    name: string;
    kind: 'compose' | 'container' | 'service';
    state: Standing;
    serving: number;
    stated: number;
    containers: ContainerHealth[];
    text: string;
    advice: string | null;
  }

  interface ContainerHealth {
    name: string;
    node: string;
    ips: string[];
    cause: string;
    since: number | null;
  }

  interface Map {
    boxes: MapBox[];
    arrows: Arrow[];
    missing: Reasons;
    measuring: boolean;
    unseen: string;
  }

  interface MapBox {
    id: string;
    kind: BoxKind;
    name: string;
    group: Group | null;
    services: string[];
    containers: Replica[];
  }

  interface Group {
    kind: 'project' | 'namespace';
    name: string;
  }

  interface Replica {
    name: string;
    host: string;
    ip: string;
    state: Condition | 'lost' | 'stopped';
    cause?: string;
  }

  /** The daemon sets either all rates or none. */
  type Arrow = ArrowFields & (Rates<number> | Rates<null>);

  interface Rates<T> {
    new_per_sec: T;
    sent_per_sec: T;
    received_per_sec: T;
  }

  interface ArrowFields {
    from: string;
    to: string;
    proto: Proto;
    port: number;
    state: ArrowState;
    open: number;
    rtt_ms: number | null;
    retransmits: number;
    attempts: number;
    from_hosts: string[];
    to_hosts: string[];
    through: string[];
    reason: string;
    cause?: string;
    rules: string[];
    allow: string[];
    why: string | null;
  }
}
