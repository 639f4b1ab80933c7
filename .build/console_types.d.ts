// The types that several modules of the console use, so that each of them need not import them.
type Area = import("../actors/etcray/addons/console/static/main.js").Area;
type Base64 = import("../actors/etcray/addons/console/static/shared/bytes.js").Base64;
type Child = import("../actors/etcray/addons/console/static/shared/dom.js").Child;
type Column<Row> = import("../actors/etcray/addons/console/static/shared/live_table.js").Column<Row>;
type Entry = import("../actors/etcray/addons/console/static/areas/time/past.js").Entry;
type Extent = import("../actors/etcray/addons/console/static/areas/time/past.js").Extent;
type Kind = import("../actors/etcray/addons/console/static/shared/axes.js").Kind;
type Load = import("../actors/etcray/addons/console/static/shared/tree.js").Load;
type Moved = import("../actors/etcray/addons/console/static/main.js").Moved;
type Overview = import("../actors/etcray/addons/console/static/areas/cluster/overview.js").Overview;
type Pair = import("../actors/etcray/addons/console/static/shared/store.js").Pair;
type SqlAnswer = import("../actors/etcray/addons/console/static/shared/calls.js").SqlAnswer;
type Structure = import("../actors/etcray/addons/console/static/shared/structure.js").Structure;
type View = import("../actors/etcray/addons/console/static/shared/views.js").View;
