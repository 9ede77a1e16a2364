// Types that the page's modules share, for tests/page/check. This file is not embedded in the program.

declare namespace ui {
  type Tag = HTMLElement | SVGElement;
  type Absent = undefined | null | false;
  type Content = Tag | string | Absent | Content[];
  type Attributes = Record<string, string | number | true | Absent>;
  /** Element or text node. */
  type Child = ChildNode & { dataset?: DOMStringMap };
  /** Constant table that has entries for only some keys. */
  type Lookup<T> = Partial<Record<string, T>>;
  /** Selects the colour and the icon of a state. */
  type Kind = 'good' | 'warn' | 'bad' | 'rest' | 'plain';
  type State = [kind: Kind, text: string];
  type Filter = (row: Searchable) => boolean;

  interface Searchable {
    words: (string | number | null | undefined)[];
  }

  // Views

  /** Input of a view. `T` is the data of all hosts that the view requests. */
  interface Page<T> {
    cluster: Cluster;
    events: api.Event[];
    part: { data?: T; error?: string };
    /** Why the data is not up to date. */
    problem?: string;
    is: Filter;
    isFiltered: boolean;
    isNarrow: boolean;
    isWhole: (list: string) => boolean;
    redraw: () => void;
  }

  interface View<Name, Data> {
    title: string;
    part?: Name;
    isBrief?: boolean;
    draw: (page: Page<Data>) => Content;
    pause?: (data: Data) => number;
  }

  /** View whose functions accept the data of its `part`. */
  type MatchedView = { [P in api.Part]: View<P, api.Parts[P]> & { part: P } }[api.Part] | View<undefined, unknown>;

  // Lists

  interface Cluster {
    status?: api.Status;
    warnings: api.Warning[];
    hosts: Host[];
    applications: AppService[];
    services: Service[];
    containers: Container[];
    networks: (api.NetworkRow & Searchable)[];
    missingEvents: api.Reasons;
    failed: api.PollReply['failed'];
  }

  interface Host extends Searchable {
    id: string;
    name: string;
    me: boolean;
    kind: Kind;
    state: string;
    isUp: boolean;
    /** Seconds since the host became silent or went down. */
    since?: number;
    containers: Container[];
    carrier?: string;
    relay?: string;
    way?: string;
    why?: string;
    /** Milliseconds. */
    rtt?: number;
    /** Percent. */
    loss?: number;
    /** The loss of the traffic itself, which replaces that of the probes. */
    link?: api.PeerRow['link'];
    /** Bytes of parity per second. */
    parity?: number;
    /** Bytes per second. */
    sent?: number;
    /** Bytes per second. */
    received?: number;
  }

  interface Service extends api.ServiceRow, Searchable {
    kind: Kind;
    backends: Backend[];
    byId: Map<string, Backend>;
    ready: number;
  }

  interface Backend extends Omit<api.BackendRow, 'state'> {
    kind: Kind;
    state: string;
  }

  interface Container extends Omit<api.EndpointRow, 'kind' | 'state'>, Searchable {
    name: string;
    kind: Kind;
    state?: string;
  }

  interface Warning extends api.Finding {
    kind: Kind;
  }

  interface AppService extends Omit<api.ServiceHealth, 'kind'>, Searchable {
    kind: Kind;
    word: string;
    /** False for a service of weft. */
    isOfDocker: boolean;
  }

  // The map

  type Group = api.Group | { kind: 'others'; name: string };
  type Frame = Group & { id: string };
  type Box = Application | ClosedGroup;
  type Arrow = api.Arrow & { client: Application; server: Application };

  interface Health {
    /** Absent if the box has no problem. */
    health?: 'bad' | 'warn';
    text: string;
  }

  interface MapBox extends Omit<api.MapBox, 'group'> {
    group: Group | null;
  }

  interface Application extends MapBox, Health, Searchable {
    groupId: string | null;
  }

  interface GroupMember extends Application {
    group: Group;
    groupId: string;
  }

  interface ClosedGroup extends Health {
    id: string;
    kind: 'group';
    name: string;
    groupId?: undefined;
  }

  /** Arrows between two drawn boxes. */
  interface Line {
    id: string;
    from: Box;
    to: Box;
    parts: Arrow[];
    state: api.ArrowState;
    ports: string;
    /** Bytes per second in both directions together. */
    rate: number;
    text: string;
  }

  /** The part of a graph that fits a drawing. */
  interface Drawn {
    boxes: Box[];
    lines: Line[];
    omitted: { boxes: number; lines: number };
  }

  interface Graph extends Drawn {
    all: Map<string, Application>;
    arrows: Arrow[];
    allLines: Line[];
  }

  interface Scene {
    graph: Drawn;
    frames: Frame[];
    layout: api.Layout;
  }
}
